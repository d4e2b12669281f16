//! `paxos-demo cluster`: keeps a group up until it is told to stop.

mod request;
mod rolling;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::request::Requests;
use super::process::ReplicaProcess;
use super::ready::{ReadyFile, ReadyGuard, ReadyReplica};
use super::{Cluster, ClusterError, Spec, describe, serves, settings};
use crate::cli::stop::Stop;
use crate::cli::testbed::Testbed;
use crate::cli::{BackendChoice, ClusterArgs};

/// A replica that dies again and again before it serves is started ever more rarely, down to this.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Before a replica that died in the middle of a rolling restart is started again.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// How often the children are looked after.
const LOOK: Duration = Duration::from_millis(50);

/// A member that is down.
#[derive(Copy, Clone, Debug)]
enum Down {
    /// Not to be started again.
    ForGood,
    /// To be started then.
    Until(Instant),
}

/// Starts a group and keeps it up; returns once it was asked to stop, with everything removed.
pub fn run(args: ClusterArgs, stop: &Stop) -> Result<(), ClusterError> {
    run_on(args, &Testbed::default(), stop)
}

pub(crate) fn run_on(args: ClusterArgs, testbed: &Testbed, stop: &Stop) -> Result<(), ClusterError> {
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

    if let Some(dir) = &spec.data_dir
        && let Some(earlier) = settings::earlier(dir)?
    {
        if earlier.timeouts != spec.timeouts {
            println!("Using the timeouts from {}.", dir.join(settings::CONFIG).display());
        }
        spec.timeouts = earlier.timeouts;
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
    greet(&cluster)?;
    let restart_after = args.restart_after_ms.map(Duration::from_millis);
    Supervisor::new(cluster, args.ready_file, restart_after).run(stop)
}

/// Has the `cluster` that keeps the group in `dir` up restart its replicas; returns once all serve again.
pub fn rolling_restart(dir: &Path) -> Result<(), ClusterError> {
    let outcome = request::ask(dir, |progress| {
        // It goes on if nobody reads this.
        let _ = writeln!(io::stdout(), "{progress}");
    });
    outcome
        .map_err(|source| ClusterError::NoCluster { dir: dir.to_owned(), source })?
        .map_err(ClusterError::NotRestarted)?;
    println!("All replicas have been restarted and are ready.");
    Ok(())
}

/// Tells the user what runs and how to reach it.
fn greet(cluster: &Cluster) -> Result<(), ClusterError> {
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
        Some(dir) => println!("Ctrl-C stops the cluster. {} is kept.", dir.display()),
        None => println!("Ctrl-C stops the cluster and removes everything."),
    }
    Ok(())
}

struct Supervisor {
    // Both files go before the processes for which they stand.
    ready: Option<ReadyGuard>,
    requests: Option<Requests>,
    cluster: Cluster,
    restart_after: Option<Duration>,
    down: Vec<Option<Down>>,
    /// Started, but not serving yet.
    joining: Vec<bool>,
    /// How often a replica has died since it last served.
    deaths: Vec<u32>,
    /// Asked to end, and to be started again then.
    leaving: Option<usize>,
    /// A rolling restart is under way.
    restarting: bool,
}

impl Supervisor {
    fn new(cluster: Cluster, ready_file: Option<PathBuf>, restart_after: Option<Duration>) -> Self {
        let count = cluster.spec.replicas;
        let requests = Requests::listen(cluster.dir.path());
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
            deaths: vec![0; count],
            leaving: None,
            restarting: false,
        }
    }

    fn run(mut self, stop: &Stop) -> Result<(), ClusterError> {
        self.write_ready_file()?;
        while !stop.sleep(LOOK) {
            self.tend()?;
            self.answer(stop);
            if self.down.iter().all(|down| matches!(down, Some(Down::ForGood))) {
                return Err(ClusterError::system("continue")(io::Error::other("all replicas have exited")));
            }
        }
        println!("Stopping ...");
        Ok(())
    }

    /// Notices what has happened to the replicas, and starts those whose time has come.
    fn tend(&mut self) -> Result<(), ClusterError> {
        for id in 0..self.down.len() {
            self.look_after(id)?;
        }
        self.admit()
    }

    fn look_after(&mut self, id: usize) -> Result<(), ClusterError> {
        if let Some(Down::Until(when)) = self.down[id]
            && Instant::now() >= when
        {
            match self.cluster.spawn(id) {
                Ok(()) => {
                    self.down[id] = None;
                    self.joining[id] = true;
                }
                // The others go on: the program may be in the middle of being replaced.
                Err(error) => {
                    eprintln!("{error}");
                    self.down[id] = Some(self.after_death(id));
                }
            }
            return Ok(());
        }
        let Some(process) = &mut self.cluster.replicas[id] else { return Ok(()) };
        let look = ClusterError::system("poll a child process");
        let Some(status) = ReplicaProcess::exited(process).map_err(look)? else { return Ok(()) };
        if self.leaving.take_if(|leaving| *leaving == id).is_some() {
            self.cluster.replicas[id] = None;
            self.down[id] = Some(Down::Until(Instant::now()));
            return self.write_ready_file();
        }
        eprintln!("Replica {id} exited with {status}; its log:\n{}", process.log_tail());
        self.cluster.replicas[id] = None;
        self.joining[id] = false;
        let down = self.after_death(id);
        self.down[id] = Some(down);
        if matches!(down, Down::ForGood) && self.requests.is_some() {
            println!(
                "Replica {id} stays down. To restart it: {} cluster --rolling-restart --data-dir {} (this \
                 also restarts the others, one at a time)",
                self.cluster.spec.program.display(),
                self.cluster.dir.path().display()
            );
        }
        self.write_ready_file()
    }

    fn after_death(&mut self, id: usize) -> Down {
        let doubled = 1 << self.deaths[id].min(16);
        self.deaths[id] += 1;
        // Whoever leaves meanwhile may be waiting for this one.
        match self.restart_after.or(self.restarting.then_some(RESTART_PAUSE)) {
            Some(pause) => Down::Until(Instant::now() + pause.max((pause * doubled).min(RESTART_PAUSE_MAX))),
            None => Down::ForGood,
        }
    }

    /// Notices that a replica that was started again serves.
    fn admit(&mut self) -> Result<(), ClusterError> {
        if !self.joining.contains(&true) {
            return Ok(());
        }
        let statuses = self.cluster.statuses(LOOK)?;
        for (id, status) in statuses.iter().enumerate() {
            if self.joining[id] && status.as_ref().is_some_and(serves) {
                self.joining[id] = false;
                self.deaths[id] = 0;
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
