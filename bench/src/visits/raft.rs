//! The visit counter service on openraft ([`crate::openraft_adapter`]), with all members in this process.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use electrode::fabric::{Fabric, FabricConfig};
use openraft::Raft;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;

use super::{Service, Spec, System, Visits, VisitsError};
use crate::openraft_adapter::log::Log;
use crate::openraft_adapter::network::{self, Network, PORT};
use crate::openraft_adapter::state::{Machine, State};
use crate::openraft_adapter::{Command, Member, config};

const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG: u32 = 64;

impl Machine for Visits {
    fn execute(&mut self, command: Bytes) -> io::Result<Bytes> {
        let page = String::from_utf8(command.into()).map_err(io::Error::other)?;
        Ok(Bytes::copy_from_slice(&self.visit(page).to_le_bytes()))
    }
}

pub(super) struct RaftGroup {
    members: Vec<Member<Visits>>,
    states: Vec<State<Visits>>,
}

impl Service for RaftGroup {
    async fn write(&self, page: String) -> Result<u64, String> {
        // Member 0 leads: it was the first to ask for votes.
        let written = self.members[0].client_write(Command(page.into())).await;
        written.map(|mut written| written.data.get_u64_le()).map_err(|error| error.to_string())
    }

    async fn count(&self, member: usize, page: &str) -> Result<u64, String> {
        Ok(self.states[member].read(|visits| visits.count(page)))
    }
}

/// Starts the members and waits until member 0 is the leader. They sync their logs to the directory `logs`, if there is one.
pub(super) fn start(spec: &Spec, logs: Option<&Path>, runtime: &Runtime) -> Result<RaftGroup, VisitsError> {
    let fabric = match spec.system {
        System::OpenraftMemory => None,
        _ => Some(Arc::new(Fabric::new(FabricConfig { hosts: spec.members, ..FabricConfig::default() })?)),
    };
    let group = runtime.block_on(form_group(spec.members, fabric, logs));
    group.map_err(|error| VisitsError::NotReady { system: spec.system, reason: error.to_string() })
}

async fn form_group(
    size: usize,
    fabric: Option<Arc<Fabric>>,
    logs: Option<&Path>,
) -> Result<RaftGroup, Box<dyn Error>> {
    let (config, local) = (Arc::new(config().validate()?), Arc::new(OnceLock::new()));
    let (mut members, mut states) = (Vec::new(), Vec::new());
    for id in 0..size {
        let network =
            fabric.clone().map_or_else(|| Network::InProcess(Arc::clone(&local)), |fabric| tcp(fabric, id));
        let log = logs.map(|dir| Log::on_disk(&dir.join(id.to_string()))).transpose()?;
        let state = State::default();
        let member =
            Raft::new(id as u64, Arc::clone(&config), network, log.unwrap_or_default(), state.clone())
                .await?;
        if let Some(fabric) = &fabric {
            let socket = socket(fabric, id)?;
            socket.bind((fabric.host(id).addr(), PORT).into())?;
            tokio::spawn(network::serve(socket.listen(BACKLOG)?, member.clone()));
        }
        members.push(member);
        states.push(state);
    }
    local.get_or_init(|| members.clone());
    members[0].initialize(BTreeSet::from_iter(0..size as u64)).await?;
    members[0].wait(Some(LEADER_TIMEOUT)).applied_index_at_least(Some(1), "the first member leads").await?;
    let group = RaftGroup { members, states };
    // A warm-up write opens the connections, as in `nodes.rs`. The final check ignores this page.
    group.write("/".into()).await?;
    Ok(group)
}

fn tcp(fabric: Arc<Fabric>, host: usize) -> Network<Visits> {
    Network::Tcp(Arc::new(move |target| {
        let (socket, address) = (socket(&fabric, host), (fabric.host(target).addr(), PORT).into());
        Box::pin(async move { socket?.connect(address).await })
    }))
}

/// Creates a socket in the host's network namespace.
fn socket(fabric: &Fabric, host: usize) -> io::Result<TcpSocket> {
    fabric.host(host).netns().run(TcpSocket::new_v4).map_err(io::Error::other)?
}
