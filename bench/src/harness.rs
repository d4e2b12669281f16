//! The harness of the OmniPaxos and raft-rs nodes. It gives them the command line, client protocol and store
//! of `paxos-demo replica`, so that the same code can start, load and check every system.

mod frontend;
mod transfers;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::types::ReplicaId;
use electrode_replica::ClusterConfig;
use paxos_demo::cli::{BackendChoice, Cli, Command, EXIT_USAGE, ReplicaArgs};
use paxos_demo::lab::sync_delay;

pub(crate) use self::frontend::{Frontend, Progress};

/// The result of a node's operations.
pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The settings of a node's process.
pub struct Process {
    pub(crate) cluster: ClusterConfig,
    pub(crate) endpoint: EndpointConfig,
    pub(crate) dir: PathBuf,
    pub(crate) pin_dir: Option<PathBuf>,
    /// How much longer each sync takes on an emulated disk.
    pub(crate) sync_delay: Duration,
    stop: Arc<AtomicBool>,
}

impl Process {
    /// Enters the network namespace and handles SIGTERM and SIGINT.
    fn start(args: &ReplicaArgs, backend: Backend, sync_delay: Duration) -> Result<Self> {
        let cluster = ClusterConfig::load(&args.config)?;
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        args.netns.as_deref().map(electrode::fabric::netns::enter_path).transpose()?;
        let endpoint = EndpointConfig {
            group: cluster.group,
            config_hash: cluster.config_hash(),
            interface: args.interface.clone(),
            backend,
            payload_bytes_max: Some(cluster.prepare_bytes_max() as usize),
            busy_poll: Duration::from_micros(cluster.timeouts.busy_poll_us),
            ..EndpointConfig::new(cluster.replicas.clone(), ReplicaId(args.id))
        };
        let dir = args.data_dir.clone().ok_or("--data-dir is required")?;
        Ok(Self { cluster, endpoint, dir, pin_dir: args.kernel_logs.clone(), sync_delay, stop })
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
    let matches =
        Cli::command().mut_subcommand("replica", |replica| replica.arg(sync_delay::option())).get_matches();
    let Ok(Command::Replica(args)) = Cli::from_arg_matches(&matches).map(|cli| cli.command) else {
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
    let sync_us = matches.subcommand().and_then(|(_, replica)| replica.get_one::<u32>(sync_delay::OPTION));
    let sync_delay = Duration::from_micros(sync_us.map_or(0, |us| (*us).into()));
    crate::exit(Process::start(&args, backend, sync_delay).and_then(run).map(|()| 0))
}

/// Waits for an emulated disk, exactly as Electrode's replicas do.
pub(crate) fn delay_sync(delay: Duration) {
    if !delay.is_zero() {
        // The default timer slack would add up to 50 us.
        let _ = rustix::thread::set_current_timer_slack(Some(std::num::NonZeroU64::MIN));
        std::thread::sleep(delay);
    }
}

/// Converts a node ID of OmniPaxos or raft-rs, which start at 1, to a replica ID, which starts at 0.
pub(crate) fn member_of(id: u64) -> Option<ReplicaId> {
    id.checked_sub(1).and_then(|index| u8::try_from(index).ok()).map(ReplicaId)
}

/// Sends a consensus library's message without reordering it.
///
/// Messages normally travel as unacknowledged datagrams. Large ones use the reliable stream, and so do later
/// messages until that stream has drained.
pub(crate) fn send_in_order(transport: &mut electrode::transport::Transport, to: ReplicaId, message: &[u8]) {
    match transport.queued_bytes(to) {
        0 => transport.send_unreliable(to, message),
        _ => transport.send(to, message),
    };
}
