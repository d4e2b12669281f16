//! The virtual hosts of one group, with an emulated NIC for each replica.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use electrode::fabric::{Fabric, FabricConfig, FabricError};

use crate::lab::cluster::{Placement, Spec};

/// The replica that leads a new group.
pub(super) const LEADER: usize = 0;

pub(super) struct Network {
    #[cfg(feature = "ebpf")]
    _raw_frames: Box<dyn Send>,
    fabric: Arc<Fabric>,
    /// For each replica, the PIDs of the NAPI threads of its host and of its switch port.
    pub napi_threads: Vec<[u32; 2]>,
}

impl Network {
    /// Creates the hosts. The leader's host spends `added_cost` on each packet from a client.
    #[cfg_attr(not(feature = "ebpf"), expect(unused_variables))]
    pub(crate) fn new(spec: &Spec, added_cost: Duration) -> Result<Self, FabricError> {
        let hosts = spec.replicas + 1;
        let config = FabricConfig { hosts, mtu: Some(spec.mtu), ..FabricConfig::default() };
        let fabric = Fabric::new(config)?.with_multicast_routes()?;
        Ok(Self {
            napi_threads: (0..spec.replicas).map(|i| fabric.emulate_nic(i)).collect::<Result<_, _>>()?,
            #[cfg(feature = "ebpf")]
            _raw_frames: Box::new(fabric.deliver_raw_frames(spec.replicas, LEADER, added_cost)?),
            fabric: Arc::new(fabric),
        })
    }

    pub(crate) fn placement(&self) -> Placement {
        Placement { fabric: Arc::clone(&self.fabric), number: 0, turn: 0 }
    }

    /// Loads firewall rules with connection tracking on the leader's host.
    pub(crate) fn track_connections(&self) -> io::Result<()> {
        let rules = tempfile::NamedTempFile::new()?;
        fs::write(&rules, include_str!("conntrack.nft"))?;
        match self.fabric.host(LEADER).netns().command("nft").arg("-f").arg(rules.path()).output() {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => Err(format!("nft failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
            Err(error) => Err(format!("nft: {error}. Install the package `nftables`")),
        }
        .map_err(io::Error::other)
    }

    /// Returns the packets that the leader's host has received and sent. They are counted before GRO merges them, and
    /// before GSO splits them.
    pub(crate) fn leader_packets(&self) -> io::Result<[u64; 2]> {
        let host = self.fabric.host(LEADER);
        let table = host.netns().run(|| fs::read_to_string("/proc/thread-self/net/dev"));
        parse_packets(&table.map_err(io::Error::other)??, host.interface())
            .ok_or_else(|| io::Error::other("/proc/net/dev lacks the leader's interface"))
    }
}

fn parse_packets(table: &str, interface: &str) -> Option<[u64; 2]> {
    let row = table.lines().find_map(|line| line.trim().strip_prefix(interface)?.strip_prefix(':'))?;
    let column = |index| row.split_whitespace().nth(index)?.parse().ok();
    // Each direction has eight columns, of which the packets are the second.
    Some([column(1)?, column(9)?])
}
