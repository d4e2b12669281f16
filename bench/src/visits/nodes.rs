//! Our own nodes: each on a virtual host, all in this process.

use electrode::config::{Backend, UdpSend};
use electrode::fabric::{Fabric, FabricConfig};
use electrode_replica::{Group, Node};
use tokio::runtime::Runtime;

use super::{Place, Service, Spec, System, Visits, VisitsError};

const PORT: u16 = 7000;

pub(super) struct Nodes {
    nodes: Vec<Node<Visits>>,
    /// At which the writers are.
    at: usize,
    /// Let go of last.
    _fabric: Fabric,
}

impl Service for Nodes {
    async fn write(&self, page: String) -> Result<u64, String> {
        self.nodes[self.at].write(page).await.map_err(|error| error.to_string())
    }

    async fn count(&self, member: usize, page: &str) -> Result<u64, String> {
        self.nodes[member].read_local(page.to_owned()).await.map_err(|error| error.to_string())
    }
}

/// Starts them, and returns once one leads.
pub(super) fn start(spec: &Spec, runtime: &Runtime) -> Result<Nodes, VisitsError> {
    let fabric = Fabric::new(FabricConfig { hosts: spec.members, ..FabricConfig::default() })?
        .with_multicast_routes()?;
    let group = Group::new(1, fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect());
    let backend = if spec.system == System::Ebpf { Backend::Ebpf } else { Backend::Udp(UdpSend::Mmsg) };
    let mut nodes = Vec::with_capacity(spec.members);
    for (id, host) in fabric.hosts().iter().enumerate() {
        let builder = Node::builder(group.clone(), id as u8).endpoint(move |config| config.backend = backend);
        let node = host.netns().run(|| builder.start())?;
        nodes.push(node.map_err(|source| VisitsError::Open { id, source })?);
    }
    let mut started = Nodes { nodes, at: 0, _fabric: fabric };
    // It is answered by whoever leads, and visits no page that is counted.
    let served = runtime.block_on(started.write("/".into()));
    let leader = served.and_then(|_| started.nodes[0].status().leader.ok_or_else(|| "no leader".into()));
    let leader = leader.map_err(|reason| VisitsError::NotReady { system: spec.system, reason })?;
    started.at = match spec.at {
        Place::Leader => leader.into(),
        Place::Follower => (usize::from(leader) + 1) % spec.members,
    };
    Ok(started)
}
