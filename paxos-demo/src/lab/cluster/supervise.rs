//! The `cluster` command: supervises a local group until it is interrupted.

mod request;
mod rolling;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use electrode_replica::Durability;

use self::request::RestartListener;
use super::process::ReplicaProcess;
use super::ready::{ReadyFile, ReadyGuard, ReadyReplica};
use super::{Cluster, ClusterError, Spec, describe, is_ready, settings};
use crate::lab::args::ClusterArgs;
use crate::lab::stop::Stop;
use crate::lab::testbed::Testbed;
use crate::server::choices::BackendChoice;

/// The maximum backoff for a replica that keeps crashing before it is ready.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);
/// The restart delay for a replica that crashes during a rolling restart.
const RESTART_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A member that is down.
#[derive(Copy, Clone, Debug)]
enum Down {
    /// It will not be restarted.
    Permanently,
    /// It will be restarted at this time.
    Until(Instant),
}

/// Starts and supervises a group. Cleans up and returns when a stop is requested.
pub(crate) fn run(args: ClusterArgs, testbed: &Testbed, stop: &Stop) -> Result<(), ClusterError> {
    let mut spec =
        Spec::of(args.replicas, &args.group).map_err(ClusterError::system("locate this executable"))?;
    spec.batching = args.batch.0;
    spec.mtu = args.mtu;
    spec.follower_reads = args.follower_reads;
    spec.resp_port = Some(args.resp_port);
    spec.data_dir = args.data_dir;
    spec.authenticated = args.authenticated;
    spec.user = args.user;
    spec.program = testbed.program.clone().unwrap_or(spec.program);

    if let Some(dir) = &spec.data_dir {
        let previous = settings::load_previous(dir)?;
        let stored = previous.as_ref().map(|previous| previous.durability);
        spec.durability = args.group.durability.or(stored).unwrap_or(Durability::Disk);
        if let Some(previous) = previous.filter(|previous| previous.timeouts != spec.timeouts) {
            println!("Using the timeouts from {}.", dir.join(settings::CONFIG_FILE).display());
            spec.timeouts = previous.timeouts;
        }
    }

    println!("Starting {} replicas ...", args.replicas);
    let cluster = match Cluster::start_on(spec, &testbed.links, stop) {
        Err(ClusterError::Interrupted) => return Ok(()),
        other => other?,
    };
    if cluster.settings.replaced {
        let path = cluster.config_path();
        println!("{} was rewritten to match this command line; its timeouts are unchanged.", path.display());
    }
    if testbed.links.is_emulated() {
        println!("{}", testbed.links);
    }
    print_banner(&cluster)?;
    let restart_after = args.restart_after_ms.map(Duration::from_millis);
    Supervisor::new(cluster, args.ready_file, restart_after).run(stop)
}

/// Asks the `cluster` running in `dir` to restart its replicas, and waits until all are ready.
pub fn rolling_restart(dir: &Path) -> Result<(), ClusterError> {
    let outcome = request::request_restart(dir, |progress| {
        // The restart continues if stdout is closed.
        let _ = writeln!(io::stdout(), "{progress}");
    });
    outcome
        .map_err(|source| ClusterError::NoCluster { dir: dir.to_owned(), source })?
        .map_err(ClusterError::NotRestarted)?;
    println!("All replicas have been restarted and are ready.");
    Ok(())
}

/// Prints the backend and how to connect.
fn print_banner(cluster: &Cluster) -> Result<(), ClusterError> {
    if let Some(reason) = cluster.loopback_reason() {
        println!("On the loopback address, over kernel UDP: {reason}");
    }
    let statuses = cluster.statuses(Duration::from_secs(1))?;
    if let Some(status) = statuses.iter().flatten().next() {
        let node = &status.node;
        if node.backend == BackendChoice::Ebpf.as_str() {
            println!("Backend ebpf, hook {}", node.hook);
        } else {
            let because = |reason: &String| format!(", because {reason}");
            println!("Backend {}{}", node.backend, node.fallback.as_ref().map_or_else(String::new, because));
        }
    }
    if let Some(path) = cluster.key_file() {
        println!("Authenticated, with the keys of {}", path.display());
    }
    println!("{} replicas are ready. Connect to any of them:", cluster.spec.replicas);
    for id in 0..cluster.spec.replicas {
        if let Some(address) = cluster.resp_address(id) {
            println!("  replica {id}: redis-cli -p {}", address.port());
        }
    }
    let netns = cluster.client_netns().map_or(String::new(), |path| format!(" --netns {}", path.display()));
    println!(
        "  or: {} client --config {}{netns} status",
        cluster.spec.program.display(),
        cluster.config_path().display()
    );
    match &cluster.spec.data_dir {
        Some(dir) if cluster.spec.durability == Durability::Memory => {
            println!(
                "Ctrl-C stops the cluster. {} is kept, but durability `memory` stores no data.",
                dir.display()
            );
        }
        Some(dir) => println!("Ctrl-C stops the cluster. {} is kept.", dir.display()),
        None => println!("Ctrl-C stops the cluster and removes everything."),
    }
    Ok(())
}

struct Supervisor {
    // Field order matters: the ready file and the socket are removed before the replicas stop.
    ready: Option<ReadyGuard>,
    requests: Option<RestartListener>,
    cluster: Cluster,
    restart_after: Option<Duration>,
    down: Vec<Option<Down>>,
    /// Whether each replica has been restarted and is not ready yet.
    joining: Vec<bool>,
    /// Crashes of each replica since it was last ready.
    crashes: Vec<u32>,
    /// The replica that is stopping as part of a rolling restart.
    stopping: Option<usize>,
    /// Whether a rolling restart is in progress.
    restarting: bool,
}

impl Supervisor {
    fn new(cluster: Cluster, ready_file: Option<PathBuf>, restart_after: Option<Duration>) -> Self {
        let count = cluster.spec.replicas;
        let requests = RestartListener::listen(cluster.dir.path());
        if let Err(error) = &requests {
            eprintln!("warning: --rolling-restart will not reach this group: {error}");
        }
        Self {
            ready: ready_file.map(ReadyGuard::new),
            requests: requests.ok(),
            cluster,
            restart_after,
            down: vec![None; count],
            joining: vec![false; count],
            crashes: vec![0; count],
            stopping: None,
            restarting: false,
        }
    }

    fn run(mut self, stop: &Stop) -> Result<(), ClusterError> {
        self.write_ready_file()?;
        while !stop.sleep(POLL_INTERVAL) {
            self.poll_replicas()?;
            self.handle_restart_request(stop);
            if self.down.iter().all(|down| matches!(down, Some(Down::Permanently))) {
                let cause = "all replicas have exited; repeat this command to start the group again";
                return Err(ClusterError::system("continue")(io::Error::other(cause)));
            }
        }
        println!("Stopping ...");
        Ok(())
    }

    /// Detects replicas that have exited or become ready, and restarts those that are due.
    fn poll_replicas(&mut self) -> Result<(), ClusterError> {
        for id in 0..self.down.len() {
            self.poll_replica(id)?;
        }
        self.poll_readiness()
    }

    fn poll_replica(&mut self, id: usize) -> Result<(), ClusterError> {
        if let Some(Down::Until(when)) = self.down[id]
            && Instant::now() >= when
        {
            match self.cluster.spawn(id) {
                Ok(()) => {
                    self.down[id] = None;
                    self.joining[id] = true;
                }
                // Not fatal: the executable may be in the middle of an update.
                Err(error) => {
                    eprintln!("{error}");
                    self.down[id] = Some(self.schedule_restart(id));
                }
            }
            return Ok(());
        }
        let Some(process) = &mut self.cluster.replicas[id] else { return Ok(()) };
        let failed = ClusterError::system("poll a child process");
        let Some(status) = ReplicaProcess::exited(process).map_err(failed)? else { return Ok(()) };
        if self.stopping.take_if(|stopping| *stopping == id).is_some() {
            self.cluster.replicas[id] = None;
            self.down[id] = Some(Down::Until(Instant::now()));
            return self.write_ready_file();
        }
        eprintln!("Replica {id} exited with {status}; its log:\n{}", process.log_tail());
        self.cluster.replicas[id] = None;
        self.joining[id] = false;
        let down = self.schedule_restart(id);
        self.down[id] = Some(down);
        if matches!(down, Down::Permanently) && self.requests.is_some() {
            println!(
                "Replica {id} stays down. To restart it: {} cluster --rolling-restart --data-dir {} (this \
                 also restarts the others, one at a time)",
                self.cluster.spec.program.display(),
                self.cluster.dir.path().display()
            );
        }
        self.write_ready_file()
    }

    fn schedule_restart(&mut self, id: usize) -> Down {
        let factor = 1 << self.crashes[id].min(16);
        self.crashes[id] += 1;
        // During a rolling restart, crashed replicas are always restarted: the replica being stopped may be
        // unable to exit safely until this one is back.
        match self.restart_after.or(self.restarting.then_some(RESTART_DELAY)) {
            Some(delay) => Down::Until(Instant::now() + delay.max((delay * factor).min(RESTART_DELAY_MAX))),
            None => Down::Permanently,
        }
    }

    /// Records which restarted replicas have become ready.
    fn poll_readiness(&mut self) -> Result<(), ClusterError> {
        if !self.joining.contains(&true) {
            return Ok(());
        }
        let statuses = self.cluster.statuses(POLL_INTERVAL)?;
        for (id, status) in statuses.iter().enumerate() {
            if self.joining[id] && status.as_ref().is_some_and(is_ready) {
                self.joining[id] = false;
                self.crashes[id] = 0;
                println!("Replica {id} is ready again ({})", describe(&statuses));
                self.write_ready_file()?;
            }
        }
        Ok(())
    }

    fn write_ready_file(&mut self) -> Result<(), ClusterError> {
        let Some(guard) = &mut self.ready else { return Ok(()) };
        let cluster = &self.cluster;
        let joining = &self.joining;
        let own_netns = || PathBuf::from(format!("/proc/{}/ns/net", std::process::id()));
        let replica = |id: usize| {
            let host = cluster.fabric().map(|fabric| fabric.host(id));
            ReadyReplica {
                id,
                resp: cluster.resp_address(id).map_or(String::new(), |address| address.to_string()),
                pid: if joining[id] { None } else { cluster.pid(id) },
                netns: host.map_or_else(own_netns, |host| host.netns().path()),
                interface: host.map_or("lo", |host| host.interface()).to_owned(),
            }
        };
        let contents = ReadyFile {
            schema: 1,
            replicas: (0..cluster.spec.replicas).map(replica).collect(),
            config: cluster.config_path(),
            client_netns: cluster.client_netns().unwrap_or_else(own_netns),
        };
        guard.update(contents).map_err(ClusterError::system("write the ready file"))
    }
}

impl Cluster {
    /// Path of the namespace from which clients reach the group; none on loopback.
    pub fn client_netns(&self) -> Option<PathBuf> {
        self.fabric().map(|fabric| fabric.host(self.spec.replicas).netns().path())
    }
}
