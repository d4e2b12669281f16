//! Fault injection on a fabric's links: one-way partitions, loss, duplication, and delay with reordering.
//!
//! Many kernels lack netem, so an eBPF program on the switch's ports picks a random fault for each frame
//! (`bpf/src/faults.bpf.c`). To delay a frame, the program redirects it through a separate veth pair to a
//! thread, so that later frames overtake it. The programs under test are on the hosts' interfaces and see
//! only the effects.
//!
//! ```no_run
//! use electrode::fabric::{Fabric, FabricConfig, LinkFaults};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let fabric = Fabric::new(FabricConfig::default())?;
//! let faults = fabric.faults()?;
//! faults.set_all(&LinkFaults { loss: 0.05, duplication: 0.02, delay: 0.1, ..LinkFaults::default() })?;
//! faults.cut(0, 1)?; // drops frames from host 0 to host 1 only
//! faults.heal()?;
//! # Ok(())
//! # }
//! ```

mod delay;
mod object;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use self::delay::DelayRange;
use self::object::FaultPrograms;
use super::relay::RelayThread;
use super::{Fabric, FabricError, netlink, port_name};
use crate::attach::{self, Attached};
use crate::config::TcMechanism;
use crate::net::Direction;

/// The most hosts that fault injection supports. The program's table has an entry for each pair.
pub const FAULT_HOSTS_MAX: usize = 64;

/// The veth pair for delayed frames, in the switch's namespace.
const DELAY_VETH: [&str; 2] = ["hold0", "hold1"];

const DEFAULT_DELAY: RangeInclusive<Duration> = Duration::from_micros(100)..=Duration::from_millis(5);

/// The faults on frames from one host to another. Probabilities range from 0 to 1.
#[derive(Copy, Clone, Debug, Default, PartialEq)]
pub struct LinkFaults {
    /// Whether all frames are dropped.
    pub cut: bool,
    /// Chance that a frame is lost.
    pub loss: f64,
    /// Chance that a frame arrives twice; the copy may be delayed like any other.
    pub duplication: f64,
    /// Chance that a unicast frame is delayed, so that later frames overtake it.
    pub delay: f64,
}

/// Frame counters, summed over all links.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Frames forwarded without delay.
    pub passed: u64,
    /// Frames dropped by a partition ([`LinkFaults::cut`]).
    pub cut: u64,
    /// Frames dropped at random.
    pub lost: u64,
    /// Frames duplicated.
    pub duplicated: u64,
    /// Frames delayed, excluding copies.
    pub delayed: u64,
    /// Delayed frames and copies that have been delivered.
    pub released: u64,
}

/// A fabric's fault injector. No faults are active at first, and dropping the injector removes all faults.
///
/// It keeps the switch's namespace alive, so drop it before the fabric, or soon after.
pub struct Faults {
    // Drop order matters: the programs must stop redirecting frames before the delay thread ends.
    _attached: Vec<Attached>,
    object: FaultPrograms,
    delay: Arc<DelayRange>,
    _delay_thread: RelayThread,
    hosts: usize,
}

impl std::fmt::Debug for Faults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Faults").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

impl Fabric {
    /// Starts fault injection. Call this at most once per fabric.
    ///
    /// # Errors
    /// Fails if the programs cannot be loaded or attached, which needs the same privileges as an endpoint, or
    /// if there are more than [`FAULT_HOSTS_MAX`] hosts.
    pub fn faults(&self) -> Result<Faults, FabricError> {
        let hosts = self.hosts.len();
        if hosts > FAULT_HOSTS_MAX {
            return Err(FabricError::Config(format!(
                "fault injection on {hosts} hosts: at most {FAULT_HOSTS_MAX} are supported"
            )));
        }
        self.switch.run(|| Faults::install(hosts, self.config.mtu))?
    }
}

impl Faults {
    /// Attaches the programs and starts the delay thread. Must run in the switch's namespace.
    fn install(hosts: usize, mtu: Option<u32>) -> Result<Self, FabricError> {
        let netlink = netlink::Netlink::open()?;
        netlink.add_pair(DELAY_VETH, mtu)?;
        // With offload, frames would reach the delay thread with incomplete checksums.
        super::offload::set_tx_checksum(DELAY_VETH[0], false)
            .map_err(|e| FabricError::kernel("enable software checksums for delayed frames", e))?;
        let indices = DELAY_VETH.map(|name| netlink.index_of(name));
        let [delay_in, delay_out] = indices;
        let (delay_in, delay_out) = (delay_in?, delay_out?);
        super::await_link(0, || Ok(netlink.is_up(DELAY_VETH[0])? && netlink.is_up(DELAY_VETH[1])?))?;

        let object = FaultPrograms::load(delay_in)?;
        let delay = Arc::new(DelayRange::new(DEFAULT_DELAY));
        let delay_thread = delay::start(delay_out, Arc::clone(&delay))?;
        let mut attached =
            vec![attach::tc(object.release_program(), delay_in, Direction::Ingress, TcMechanism::Auto)?];
        for host in 0..hosts {
            let port = netlink.index_of(&port_name(host))?;
            object.register_port(host, port)?;
            attached.push(attach::tc(object.inject_program(), port, Direction::Egress, TcMechanism::Auto)?);
        }
        Ok(Self { _attached: attached, object, delay, _delay_thread: delay_thread, hosts })
    }

    /// Sets what happens to frames from one host to another, and leaves the other direction alone.
    pub fn set(&self, from: usize, to: usize, faults: &LinkFaults) -> Result<(), FabricError> {
        if let Some(host) = [from, to].into_iter().find(|host| *host >= self.hosts) {
            let last = self.hosts - 1;
            return Err(FabricError::Config(format!("there is no host {host}: valid hosts are 0 to {last}")));
        }
        let invalid =
            [faults.loss, faults.duplication, faults.delay].into_iter().find(|p| !(0.0..=1.0).contains(p));
        if let Some(chance) = invalid {
            return Err(FabricError::Config(format!("a probability of {chance}: must be 0 to 1")));
        }
        Ok(self.object.set_link(from, to, faults)?)
    }

    /// Sets the faults between all pairs of hosts.
    pub fn set_all(&self, faults: &LinkFaults) -> Result<(), FabricError> {
        self.pairs().try_for_each(|(from, to)| self.set(from, to, faults))
    }

    /// Drops all frames from one host to another, replacing any other faults in that direction.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), FabricError> {
        self.set(from, to, &LinkFaults { cut: true, ..LinkFaults::default() })
    }

    /// Ends all faults. Frames that are already delayed still arrive.
    pub fn heal(&self) -> Result<(), FabricError> {
        self.set_all(&LinkFaults::default())
    }

    /// Sets the range from which each delayed frame's delay is drawn.
    pub fn set_delay(&self, range: RangeInclusive<Duration>) {
        self.delay.set(range);
    }

    /// Returns the frame counters.
    pub fn counts(&self) -> Result<FaultCounts, FabricError> {
        Ok(self.object.counts()?)
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let hosts = self.hosts;
        (0..hosts).flat_map(move |from| (0..hosts).filter(move |to| *to != from).map(move |to| (from, to)))
    }
}
