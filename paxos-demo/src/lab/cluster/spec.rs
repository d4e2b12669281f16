//! The parameters of a local cluster.

use std::io;
use std::path::PathBuf;

use electrode::fabric::Family;

use super::{Placement, program};
use crate::server::choices::{BackendChoice, FastPathArgs, GroupArgs, HookChoice, TcChoice};
use electrode_replica::internal::config::{LOG_SLOTS_DEFAULT, MTU_DEFAULT, OffloadChoice};
use electrode_replica::{Batching, Durability, Timeouts};

/// The parameters of a local cluster.
#[derive(Clone, Debug)]
pub struct Spec {
    pub replicas: usize,
    /// The number of learners, which are the last members.
    pub learners: usize,
    pub backend: BackendChoice,
    /// Where the ingress programs are attached.
    pub hook: HookChoice,
    /// How programs are attached at TC.
    pub tc: TcChoice,
    /// With `None`, each offload runs where it pays.
    pub offloads: Option<OffloadChoice>,
    pub durability: Durability,
    /// How the leader batches requests into Prepares.
    pub batching: Batching,
    /// Whether the leader serves reads under a lease.
    pub read_leases: bool,
    /// Whether the kernel read cache is enabled.
    pub kernel_reads: bool,
    pub follower_reads: bool,
    /// Threads that send a leader's Prepares.
    pub leader_threads: u8,
    pub timeouts: Timeouts,
    pub log_slots: u32,
    /// The MTU of the virtual network and of the group.
    pub mtu: u32,
    /// Whether members authenticate messages. A key file is created if none exists.
    pub authenticated: bool,
    /// Whether that new key also encrypts. The clients then get a key file too.
    pub encrypted: bool,
    /// Replica i serves Redis clients on this port plus i. `None` disables the Redis front end.
    pub resp_port: Option<u16>,
    /// Where state and logs are kept; a temporary directory if absent.
    pub data_dir: Option<PathBuf>,
    /// The user that runs the replicas and owns their directories. Defaults to the current user.
    pub user: Option<String>,
    /// The IP address family.
    pub family: Family,
    /// The placement on shared virtual hosts. By default, the group gets its own hosts.
    pub site: Option<Placement>,
    /// Whether to use loopback even if virtual hosts are available.
    pub loopback: bool,
    /// The program to start as `PROGRAM replica ...`.
    pub program: PathBuf,
}

impl Spec {
    /// Returns the defaults for a group of `replicas` members that run the current executable.
    pub fn new(replicas: usize) -> io::Result<Self> {
        Ok(Self {
            replicas,
            learners: 0,
            backend: BackendChoice::default(),
            hook: HookChoice::default(),
            tc: TcChoice::default(),
            offloads: None,
            durability: Durability::default(),
            batching: Batching::default(),
            read_leases: false,
            kernel_reads: true,
            leader_threads: 1,
            follower_reads: false,
            timeouts: Timeouts::default(),
            log_slots: LOG_SLOTS_DEFAULT,
            mtu: MTU_DEFAULT,
            authenticated: false,
            encrypted: false,
            resp_port: None,
            data_dir: None,
            user: None,
            family: Family::default(),
            site: None,
            loopback: false,
            program: program::current()?,
        })
    }

    /// Returns the index of the virtual host of replica `id`. On shared hosts, the placement is rotated by `site.turn`.
    pub(super) fn host_of(&self, id: usize) -> usize {
        self.site.as_ref().map_or(id, |site| (id + site.turn) % self.replicas)
    }

    /// Returns the index of the group among those that share its hosts.
    pub(super) fn group_index(&self) -> u16 {
        self.site.as_ref().map_or(0, |site| site.number)
    }

    /// Like [`Spec::new`], with the options from the command line.
    pub fn of(replicas: usize, args: &GroupArgs) -> io::Result<Self> {
        let GroupArgs { backend, fast_path: FastPathArgs { offloads, hook }, durability } = *args;
        let durability = durability.unwrap_or(Durability::Memory);
        Ok(Self { backend, hook, offloads, durability, ..Self::new(replicas)? })
    }
}
