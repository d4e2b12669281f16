//! Measures a system that has its own server processes and client protocol: etcd or openraft.

mod load;
mod members;
mod timer;

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode_replica::Batching;
use paxos_demo::lab::bench::traffic;
use paxos_demo::lab::bench::traffic::Traffic;
use paxos_demo::lab::bench::under_load::WARM_UP;
use paxos_demo::lab::measure::MachineCpu;
use paxos_demo::lab::report::{Batch, Latency, round};
use paxos_demo::lab::stop::Stop;
use paxos_demo::lab::sync_delay::DiskArgs;
use paxos_demo::lab::testbed::LinkArgs;
use paxos_demo::lab::workload::{Control, Phase};

use self::load::Outcome;
use self::members::Members;
use super::{CheckResult, PeerRun, RunParams, System};

/// How long a group may take to elect a leader, or to converge after the load.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the harness checks that the members are alive.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a request failed.
pub type ClientError = Box<dyn std::error::Error + Send + Sync>;

/// How to start a system's members and send them requests. The futures run in the clients' network namespace.
pub trait Server {
    /// The system under which the results are reported.
    const SYSTEM: System;
    /// A client with one request in flight.
    type Session: 'static;

    /// Returns the command line of member `id`. The member may store its data at the path `data`.
    fn command(&self, hosts: &[IpAddr], id: usize, data: &Path) -> Command;

    /// Finds the leader. The caller retries on errors.
    fn leader(hosts: &[IpAddr]) -> impl Future<Output = Result<IpAddr, ClientError>>;

    /// Opens sessions to the leader.
    fn connect(
        leader: IpAddr,
        sessions: usize,
    ) -> impl Future<Output = Result<Vec<Self::Session>, ClientError>>;

    /// Executes a command of Electrode's store, and replaces `result` with the response in that store's encoding.
    fn execute(
        session: &mut Self::Session,
        command: &[u8],
        result: &mut Vec<u8>,
    ) -> impl Future<Output = Result<(), ClientError>>;

    /// Checks that all members have the same state. The default implementation checks nothing. The caller retries on errors.
    fn compare_states(_hosts: &[IpAddr]) -> impl Future<Output = Result<(), ClientError>> {
        async { Ok(()) }
    }
}

/// An error that aborts a run.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The virtual hosts could not be set up.
    #[error(transparent)]
    Fabric(#[from] FabricError),
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The failed action.
        action: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// A member's process exited.
    #[error("member {id} exited with {status}; its log:\n{log}")]
    Died {
        /// Its index.
        id: usize,
        /// Its exit status.
        status: std::process::ExitStatus,
        /// The end of its log.
        log: String,
    },
    /// The group has no leader, or does not converge.
    #[error("the group has not settled after {waited_s} s ({reason}); log of member 0:\n{log}")]
    NotReady {
        /// The time spent waiting.
        waited_s: u64,
        /// The last error.
        reason: String,
        /// The end of member 0's log.
        log: String,
    },
    /// The client cannot talk to the leader.
    #[error("client: {0}")]
    Client(#[from] ClientError),
    /// A signal interrupted the run.
    #[error("interrupted")]
    Interrupted,
}

impl ServerError {
    fn system(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::System { action, source }
    }
}

/// A single-threaded runtime. Electrode's load generator also has one thread.
pub(super) fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Starts a group, loads it, checks every response, reads all keys back and removes the group.
pub fn measure<S: Server>(
    server: &S,
    params: &RunParams,
    links: &LinkArgs,
    repeat: usize,
    stop: &Stop,
) -> Result<(PeerRun, CheckResult, Traffic), ServerError> {
    measure_on_disks(server, params, links, DiskArgs::default(), repeat, stop)
}

/// Like [`measure`]. With emulated disks, the server must accept the options of `SyncDelay`.
pub fn measure_on_disks<S: Server>(
    server: &S,
    params: &RunParams,
    links: &LinkArgs,
    disks: DiskArgs,
    repeat: usize,
    stop: &Stop,
) -> Result<(PeerRun, CheckResult, Traffic), ServerError> {
    let fabric = Fabric::new(FabricConfig { hosts: params.replicas + 1, ..FabricConfig::default() })?;
    let _links = links.apply(&fabric, params.replicas)?;
    let hosts: Vec<IpAddr> = (0..params.replicas).map(|id| fabric.host(id).addr()).collect();
    let mut members = Members::start(server, &fabric, &hosts, disks)?;
    let client_host = fabric.host(params.replicas).netns();
    let leader = retry(&mut members, || client_host.run(|| runtime()?.block_on(S::leader(&hosts))), stop)?;

    let sent_before = traffic::between_replicas(&fabric)?;
    let control = Arc::new(Control::default());
    let (window, outcome) = std::thread::scope(|scope| {
        let generator =
            scope.spawn(|| client_host.run(|| load::run::<S>(leader, params, Arc::clone(&control))));
        let window = measure_window(&mut members, &control, Duration::from_secs_f64(params.seconds), stop);
        control.enter(if window.is_ok() { Phase::Drain } else { Phase::Abort });
        let outcome = generator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let window = window?;
        Ok::<_, ServerError>((window, outcome??))
    })?;
    retry(&mut members, || client_host.run(|| runtime()?.block_on(S::compare_states(&hosts))), stop)?;
    let (run, checked) = report(S::SYSTEM, params, repeat, &window, &outcome);
    let traffic = Traffic::new(
        run.throughput_rps * params.payload_bytes as f64,
        Some(traffic::between_replicas(&fabric)?.saturating_sub(sent_before)),
        control.written_bytes() * (params.replicas as u64 - 1),
    );
    Ok((run, checked, traffic))
}

/// Repeats a request until it succeeds.
fn retry<T>(
    members: &mut Members,
    request: impl Fn() -> Result<Result<T, ClientError>, FabricError>,
    stop: &Stop,
) -> Result<T, ServerError> {
    let start = Instant::now();
    loop {
        members.check_alive()?;
        let reason = match request()? {
            Ok(response) => return Ok(response),
            Err(error) => error.to_string(),
        };
        if start.elapsed() > READY_TIMEOUT {
            let waited_s = start.elapsed().as_secs();
            return Err(ServerError::NotReady { waited_s, reason, log: members.log_tail(0) });
        }
        if stop.sleep(POLL_INTERVAL) {
            return Err(ServerError::Interrupted);
        }
    }
}

/// The completed requests and the machine's CPU time in the measured window.
struct Window {
    requests: u64,
    cpu_time: Duration,
}

/// Waits through the warm-up and the measured window, and samples the counters at both ends of the window.
fn measure_window(
    members: &mut Members,
    control: &Control,
    length: Duration,
    stop: &Stop,
) -> Result<Window, ServerError> {
    let mut wait = |length: Duration| {
        let until = Instant::now() + length;
        while let left = until.saturating_duration_since(Instant::now())
            && !left.is_zero()
        {
            members.check_alive()?;
            if stop.sleep(left.min(POLL_INTERVAL)) {
                return Err(ServerError::Interrupted);
            }
        }
        Ok(())
    };
    let read = || {
        let cpu = MachineCpu::now().map_err(ServerError::system("read the machine's CPU time"))?;
        Ok::<_, ServerError>((control.answered(), cpu))
    };
    wait(WARM_UP)?;
    let before = read()?;
    control.enter(Phase::Measure);
    wait(length)?;
    let after = read()?;
    Ok(Window { requests: after.0 - before.0, cpu_time: after.1.since(before.1) })
}

fn report(
    system: System,
    params: &RunParams,
    repeat: usize,
    window: &Window,
    outcome: &Outcome,
) -> (PeerRun, CheckResult) {
    let rate = if outcome.seconds > 0.0 { outcome.requests as f64 / outcome.seconds } else { 0.0 };
    let run = PeerRun {
        system,
        replicas: params.replicas,
        clients: params.clients,
        payload_bytes: params.payload_bytes,
        batch: Batch(Batching::Auto),
        repeat,
        seconds: round(outcome.seconds, 3),
        requests: outcome.requests,
        errors: outcome.errors,
        throughput_rps: round(rate, 1),
        latency_us: Latency::of(&outcome.latency),
        cpu_us_per_request: round(window.cpu_time.as_secs_f64() * 1e6 / window.requests.max(1) as f64, 2),
    };
    (run, CheckResult { checked: outcome.checked, problems: outcome.error_samples.clone() })
}
