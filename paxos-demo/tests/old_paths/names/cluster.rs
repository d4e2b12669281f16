//! `paxos_demo::cluster`.

use std::fmt::Debug;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;
use std::vec::IntoIter;
use std::{error, io};

use electrode::fabric::{Fabric, FabricError, Family};
use serde::{Deserialize, Serialize};

use paxos_demo::cli::{BackendChoice, ClusterArgs, GroupArgs, HookChoice, TcChoice};
use paxos_demo::client::Client;
use paxos_demo::cluster::process::{self, ReplicaProcess};
use paxos_demo::cluster::ready::{self, ReadyFile, ReadyGuard, ReadyReplica};
use paxos_demo::cluster::xdp_ports::XdpPorts;
use paxos_demo::cluster::{Cluster, ClusterError, Site, Spec, supervise};
use paxos_demo::config::{Batching, ClusterConfig, ConfigError, Durability, OffloadChoice, Timeouts};
use paxos_demo::key_file::KeyFileError;
use paxos_demo::node::NodeStatus;
use paxos_demo::privileges::PrivilegeError;
use paxos_demo::session::Group;
use paxos_demo::stop::Stop;

pub fn names() {
    let _: fn(Command, &Path) -> io::Result<ReplicaProcess> = ReplicaProcess::spawn;
    let _: fn(&ReplicaProcess) -> u32 = ReplicaProcess::pid;
    let _: fn(&mut ReplicaProcess) -> io::Result<Option<ExitStatus>> = ReplicaProcess::exited;
    let _: fn(&ReplicaProcess) -> String = ReplicaProcess::log_tail;
    let _: fn(&ReplicaProcess) = ReplicaProcess::terminate;
    let _: fn(&mut ReplicaProcess) -> io::Result<()> = ReplicaProcess::kill;
    implements!(ReplicaProcess: Send + Sync + Debug);

    let _: fn(IntoIter<&'static mut ReplicaProcess>) = process::end_all;

    let _ = |schema: u32, replicas: Vec<ReadyReplica>, config: PathBuf, client_netns: PathBuf| ReadyFile {
        schema,
        replicas,
        config,
        client_netns,
    };
    implements!(ReadyFile: Send + Sync + Clone + Debug + Eq + Serialize + Deserialize<'static>);

    let _ = |id: usize, resp: String, pid: Option<u32>, netns: PathBuf, interface: String| ReadyReplica {
        id,
        resp,
        pid,
        netns,
        interface,
    };
    implements!(ReadyReplica: Send + Sync + Clone + Debug + Eq + Serialize + Deserialize<'static>);

    let _: fn(PathBuf) -> ReadyGuard = ReadyGuard::new;
    let _: fn(&mut ReadyGuard, ReadyFile) -> io::Result<()> = ReadyGuard::update;
    implements!(ReadyGuard: Send + Sync + Debug);

    let _: fn(&Path, &str) -> io::Result<()> = ready::write_atomically;
    let _: fn(ClusterArgs, &Stop) -> Result<(), ClusterError> = supervise::run;

    let _: fn(&Fabric, usize, HookChoice) -> Result<XdpPorts, String> = XdpPorts::prepare;
    implements!(XdpPorts: Send + Sync + Default + Debug);

    let _ = |backend: BackendChoice, source: FabricError| ClusterError::Fabric { backend, source };
    let _: fn(FabricError) -> ClusterError = ClusterError::Netns;
    let _ = |port: u16, source: io::Error| ClusterError::PortTaken { port, source };
    let _: fn(KeyFileError) -> ClusterError = ClusterError::KeyFile;
    let _: fn(PrivilegeError) -> ClusterError = ClusterError::Privileges;
    let _: fn(ConfigError) -> ClusterError = ClusterError::Config;
    let _: fn(String) -> ClusterError = ClusterError::XdpPorts;
    let _ = |id: usize, status: ExitStatus, log: String| ClusterError::Died { id, status, log };
    let _ = |waited_s: u64, state: String, silent: usize, log: String| ClusterError::NotReady {
        waited_s,
        state,
        silent,
        log,
    };
    let _ = |action: String, source: io::Error| ClusterError::System { action, source };
    let _ = |it: ClusterError| match it {
        ClusterError::Fabric { .. }
        | ClusterError::Netns(..)
        | ClusterError::PortTaken { .. }
        | ClusterError::KeyFile(..)
        | ClusterError::Privileges(..)
        | ClusterError::Config(..)
        | ClusterError::XdpPorts(..)
        | ClusterError::Died { .. }
        | ClusterError::NotReady { .. }
        | ClusterError::Interrupted
        | ClusterError::System { .. } => {}
        _ => {}
    };
    implements!(ClusterError: Send + Sync + error::Error + From<FabricError> + From<KeyFileError> + From<PrivilegeError> + From<ConfigError>);

    let _ = |fabric: Arc<Fabric>, number: u16, turn: usize| Site { fabric, number, turn };
    implements!(Site: Send + Sync + Clone + Debug);

    let _ = |replicas: usize,
             backend: BackendChoice,
             hook: HookChoice,
             tc: TcChoice,
             offloads: OffloadChoice,
             durability: Durability,
             batching: Batching,
             timeouts: Timeouts,
             log_slots: u32,
             authenticated: bool,
             resp_port: Option<u16>,
             data_dir: Option<PathBuf>,
             user: Option<String>,
             family: Family,
             site: Option<Site>,
             loopback: bool,
             program: PathBuf| Spec {
        observers: 0,
        mtu: 1500,
        read_leases: true,
        kernel_reads: true,
        leader_threads: 1,
        follower_reads: false,
        replicas,
        backend,
        hook,
        tc,
        offloads,
        durability,
        batching,
        timeouts,
        log_slots,
        authenticated,
        resp_port,
        data_dir,
        user,
        family,
        site,
        loopback,
        program,
    };
    let _: fn(usize) -> io::Result<Spec> = Spec::new;
    let _: fn(usize, &GroupArgs) -> io::Result<Spec> = Spec::of;
    implements!(Spec: Send + Sync + Clone + Debug);

    let _: fn(&Cluster) -> Option<PathBuf> = Cluster::client_netns;
    let _: fn(Spec, &Stop) -> Result<Cluster, ClusterError> = Cluster::start;
    let _: fn(&mut Cluster, Duration, &Stop) -> Result<(), ClusterError> = Cluster::await_ready;
    let _: fn(&mut Cluster) -> Result<(), ClusterError> = Cluster::check_alive;
    let _: fn(&mut Cluster, usize) -> bool = Cluster::has_ended;
    let _: fn(&Cluster) -> &ClusterConfig = Cluster::config;
    let _: fn(&Cluster) -> PathBuf = Cluster::config_path;
    let _: fn(&Cluster) -> Option<PathBuf> = Cluster::key_file;
    let _: fn(&Cluster) -> Group = Cluster::group;
    let _: fn(&Cluster) -> &'static str = Cluster::fabric_name;
    let _: fn(&Cluster) -> Option<&str> = Cluster::loopback_reason;
    let _: fn(&Cluster) -> Option<&Fabric> = Cluster::fabric;
    let _: fn(&Cluster, usize) -> Option<u32> = Cluster::pid;
    let _: fn(&mut Cluster, usize) -> io::Result<()> = Cluster::kill;
    let _: fn(&mut Cluster, usize) -> Result<(), ClusterError> = Cluster::restart;
    let _: fn(&Cluster, usize) -> Option<String> = Cluster::log_tail;
    let _: fn(&Cluster, usize) -> Option<SocketAddr> = Cluster::resp_address;
    let _: fn(&Cluster) -> Result<UdpSocket, ClusterError> = Cluster::client_socket;
    let _: fn(&Cluster) -> Result<Client, ClusterError> = Cluster::client;
    let _: fn(&Cluster, Duration) -> Result<Vec<Option<NodeStatus>>, ClusterError> = Cluster::statuses;
    implements!(Cluster: Send + Sync + Debug);
}
