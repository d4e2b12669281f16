//! The harness of the OmniPaxos and raft-rs nodes. It gives them the command line, client protocol and store
//! of `paxos-demo replica`, so that the same code can start, load and check every system.

mod frontend;
mod transfers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Parser;
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::types::ReplicaId;
use electrode_replica::Group;
use electrode_server::exit::EXIT_USAGE;
use electrode_server::server::args::ReplicaArgs;
use electrode_server::server::choices::BackendChoice;
use microbench::node::Result;
use paxos_demo::lab::sync_delay::SyncDelay;

pub(crate) use self::frontend::StoreFrontend;

#[derive(Parser)]
enum Command {
    Replica {
        #[command(flatten)]
        args: Box<ReplicaArgs>,
        #[command(flatten)]
        sync_delay: SyncDelay,
    },
    #[command(external_subcommand)]
    Other(#[expect(dead_code, reason = "clap needs the field")] Vec<String>),
}

/// The settings of a node's process.
pub struct Process {
    pub(crate) cluster: Group,
    pub(crate) endpoint: EndpointConfig,
    pub(crate) dir: PathBuf,
    pub(crate) pin_dir: Option<PathBuf>,
    stop: Arc<AtomicBool>,
}

impl Process {
    /// Enters the network namespace and handles SIGTERM and SIGINT.
    fn start(args: &ReplicaArgs, backend: Backend) -> Result<Self> {
        let cluster = Group::load_partial(&args.config)?;
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        args.netns.as_deref().map(electrode::fabric::netns::enter_path).transpose()?;
        let mut endpoint = EndpointConfig::new(cluster.replicas.clone(), ReplicaId(args.id));
        endpoint.group = cluster.group;
        endpoint.config_hash = cluster.config_hash();
        endpoint.interface = args.interface.clone();
        endpoint.backend = backend;
        endpoint.payload_bytes_max = Some(cluster.prepare_bytes_max() as usize);
        endpoint.busy_poll = Duration::from_micros(cluster.timeouts.busy_poll_us);
        endpoint.protected = cluster.protected;
        let dir = args.data_dir.clone().ok_or("--data-dir is required")?;
        Ok(Self { cluster, endpoint, dir, pin_dir: args.kernel_logs.clone(), stop })
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Parses a node's command line, sets up its process and calls `run`.
pub fn main(run: impl FnOnce(Process) -> Result<()>) -> ExitCode {
    let refuse = |reason: &str| {
        eprintln!("error: {reason}");
        ExitCode::from(EXIT_USAGE)
    };
    let Command::Replica { args, sync_delay } = Command::parse() else {
        return refuse("this program supports only the `replica` command");
    };
    let backend = match args.backend {
        BackendChoice::Auto | BackendChoice::Udp => Backend::Udp(UdpSend::Mmsg),
        BackendChoice::UdpSendto => Backend::Udp(UdpSend::Sendto),
        BackendChoice::Ebpf => Backend::Ebpf,
        BackendChoice::UdpMulticast => {
            return refuse(
                "this node cannot run over udp-multicast; try --backend ebpf, --backend udp or --backend udp-sendto",
            );
        }
    };
    sync_delay.install();
    crate::exit(Process::start(&args, backend).and_then(run).map(|()| 0))
}
