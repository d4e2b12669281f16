//! Emulated links with latency, loss, reordering and a rate limit, for kernels with or without netem.
//!
//! The bridge ports of the affected hosts are isolated, so the bridge does not forward between them. A relay thread
//! reads their frames from packet sockets and delivers each one when it is due. Traffic to and from all other hosts
//! stays in the kernel.

mod port;
mod uplink;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use self::port::{FRAME_BYTES_MAX, Port, VNET_HEADER_BYTES};
use self::uplink::Uplink;
use super::netlink::Netlink;
use super::relay::{self, RelayThread, STOP_CHECK_INTERVAL};
use super::{Fabric, FabricError, port_name};

/// Frames read from one port before the relay turns to the next.
const BURST: usize = 256;

/// The properties of emulated links. The default is a perfect link.
#[derive(Copy, Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct LinkProfile {
    /// Round-trip time between any two hosts, up to a minute.
    pub rtt: Duration,
    /// Probability that a packet is lost, from 0 to 1, in each direction.
    pub loss: f64,
    /// The rate at which each host can send to all others together, including Ethernet headers.
    pub bits_per_second: Option<u64>,
    /// Capacity of the tail-drop queue in front of the rate limit. The default is 1 MB.
    pub queue_bytes: u64,
    /// Probability that a packet takes half a millisecond longer, so that later ones overtake it, from 0 to 1.
    /// A GSO batch counts as one packet.
    pub reordering: f64,
    /// A second round-trip time, and how long each of the two lasts before the other replaces it, as when a route changes.
    pub alternate_rtt: Option<(Duration, Duration)>,
}

impl Default for LinkProfile {
    fn default() -> Self {
        Self {
            rtt: Duration::ZERO,
            loss: 0.0,
            bits_per_second: None,
            queue_bytes: 1_000_000,
            reordering: 0.0,
            alternate_rtt: None,
        }
    }
}

impl LinkProfile {
    fn rtts(&self) -> [Duration; 2] {
        [self.rtt, self.alternate_rtt.map_or(self.rtt, |(rtt, _)| rtt)]
    }

    fn check(&self) -> Result<(), FabricError> {
        let problem = if self.rtts().iter().any(|rtt| *rtt > Duration::from_secs(60)) {
            "the round-trip time must be at most 60 s"
        } else if !(0.0..=1.0).contains(&self.loss) {
            "the loss probability must be 0 to 1"
        } else if !(0.0..=1.0).contains(&self.reordering) {
            "the reordering probability must be 0 to 1"
        } else if self.alternate_rtt.is_some_and(|(_, period)| period.is_zero()) {
            "the time between two changes of the round-trip time must be positive"
        } else if self.bits_per_second == Some(0) {
            "the rate limit must be positive"
        } else {
            return Ok(());
        };
        Err(FabricError::Config(problem.into()))
    }
}

/// The running emulation of [`Fabric::emulate_links`]. Dropping it disconnects its hosts from each other.
#[derive(Debug)]
#[must_use = "dropping it disconnects the hosts"]
#[non_exhaustive]
pub struct EmulatedLinks {
    _relay: RelayThread,
}

/// The byte counters of a host's link. They include Ethernet, IP and transport headers, once per GSO batch.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostTraffic {
    /// Bytes that the host sent, including those that an emulated link then dropped.
    pub sent_bytes: u64,
    /// Bytes that were delivered to the host.
    pub received_bytes: u64,
}

impl Fabric {
    /// Applies `profile` to the traffic among the first `hosts` hosts. The remaining hosts still reach every host
    /// directly, which suits a load generator.
    ///
    /// If the profile has loss or a rate limit, this also calls [`Fabric::disable_gso`] for these hosts, so
    /// that packets are dropped and paced individually. Run one emulation per fabric at a time, and do not
    /// combine it with fault injection.
    pub fn emulate_links(&self, hosts: usize, profile: LinkProfile) -> Result<EmulatedLinks, FabricError> {
        profile.check()?;
        self.check_host(hosts.saturating_sub(1))?;
        if profile.loss > 0.0 || profile.bits_per_second.is_some() || !port::supports_udp_gso() {
            (0..hosts).try_for_each(|i| self.disable_gso(i))?;
        }
        let ports = self.switch.run(|| {
            let netlink = Netlink::open()?;
            let mut ports = Vec::new();
            for (i, host) in self.hosts[..hosts].iter().enumerate() {
                let index = netlink.index_of(&port_name(i))?;
                let port = Port::open(index, host.mac, self.hosts[hosts - 1].mac);
                ports.push(port.map_err(|e| FabricError::kernel("open a packet socket", e))?);
                netlink.isolate_port(index)?;
            }
            Ok::<_, FabricError>(ports)
        })??;
        let thread = RelayThread::spawn("fabric-links", move |stop| run(&ports, profile, stop))?;
        Ok(EmulatedLinks { _relay: thread })
    }

    /// Returns the byte counters of host `i`, with or without emulated links.
    pub fn traffic(&self, i: usize) -> Result<HostTraffic, FabricError> {
        self.check_host(i)?;
        let counters = self.switch.run(|| Netlink::open()?.rx_tx_bytes(&port_name(i)))??;
        let missing = || FabricError::kernel("read link counters", io::ErrorKind::Unsupported.into());
        let (sent_bytes, received_bytes) = counters.ok_or_else(missing)?;
        Ok(HostTraffic { sent_bytes, received_bytes })
    }
}

fn run(ports: &[Port], profile: LinkProfile, stop: &AtomicBool) {
    let delay = profile.rtt.min(profile.rtts()[1]) / 2;
    // Sleep 1 % of the delay longer than necessary, so that one wake-up delivers several frames.
    let slack = delay / 100;
    prioritize_thread();
    let started_at = Instant::now();
    let mut uplinks: Vec<_> = (0..ports.len()).map(|i| Uplink::new(profile, i as u64, started_at)).collect();
    let mut buffer = vec![0; FRAME_BYTES_MAX];
    while !stop.load(Ordering::Relaxed) {
        let polled_at = Instant::now();
        let mut backlog = false;
        for (from, uplink) in uplinks.iter_mut().enumerate() {
            let mut read = 0;
            while read < BURST
                && let Some((frame, sent_at)) = ports[from].receive(&mut buffer)
            {
                uplink.push(frame, frame.len() - VNET_HEADER_BYTES, sent_at);
                read += 1;
            }
            backlog |= read == BURST;
            let now = Instant::now();
            while let Some(frame) = uplink.pop(now) {
                for (to, port) in ports.iter().enumerate() {
                    if to != from && port.accepts(&frame) {
                        port.send(&frame);
                    }
                }
            }
        }
        let due = uplinks.iter().filter_map(Uplink::next_due).min();
        let wait = due.map_or(STOP_CHECK_INTERVAL, |due| {
            (due + slack).saturating_duration_since(Instant::now()).min(STOP_CHECK_INTERVAL)
        });
        if !backlog && due.is_some_and(|due| due <= polled_at + delay) {
            // New frames need not wake this thread: none can be due before the next queued frame, and the
            // kernel records their arrival times.
            thread::sleep(wait);
        } else {
            relay::wait(ports.iter().map(|port| &port.socket), wait);
        }
    }
}

/// Raises this thread's priority, if permitted, so that busy-polling processes do not delay it.
fn prioritize_thread() {
    // SAFETY: all zeros are a valid `sched_param`, which outlives its call. The calls affect only this thread.
    unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        parameters.sched_priority = 1;
        libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameters);
        // These two calls are the fallback if real-time scheduling is refused, as in many containers.
        libc::prctl(libc::PR_SET_TIMERSLACK, 1 as libc::c_ulong, 0, 0, 0);
        libc::setpriority(libc::PRIO_PROCESS, 0, -15);
    }
}
