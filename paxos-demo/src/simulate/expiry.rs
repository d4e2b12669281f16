//! The expiry workload: a TTL lock, expiring keys that fill the store, and idle periods.
//!
//! ```text
//!  | requests, lock attempts, faults | fill the store | idle: no request, no new fault | requests ...
//!                                                        the leader may stall here ---^
//! ```
//!
//! Random faults pause while the clients are idle, because every view change writes the current time into the log.

use electrode::wire;
use electrode_replica::wire::codec;
use electrode_replica::wire::message::Packet;
use electrode_replica::wire::peer::PeerMessage;
use fastrand::Rng;

use super::check::ttl::{LOCK_KEY, TTL_MS};
use super::machine::Process;
use super::weather::{MS, Weather};
use super::world::World;
use crate::store::{Command, Expiry, SetCondition, SetOptions};

/// Holds the permanent keys, the lock and a window of requests, so only expiring keys can fill the store.
pub(super) const STATE_BYTES_MAX: u64 = 6000;
/// Clients fill the store for this long before each idle period.
const FILL_NS: u64 = 100 * MS;
/// How long the leader stalls at the end of an idle period.
const STALL_NS: u64 = 40 * MS;

/// Whether a seed runs this workload. The other seeds draw nothing for it.
pub(super) fn is_expiry_seed(seed: u64) -> bool {
    seed % 8 == 7
}

/// The schedule of the workload, with its own generator.
pub(super) struct ExpiryWorkload {
    rng: Rng,
    /// The current or next idle period.
    idle: std::ops::Range<u64>,
    clock_reports_lost_until: u64,
}

impl ExpiryWorkload {
    /// Also removes the faults under which a lock may legitimately expire early (L15).
    pub(super) fn new(seed: u64, weather: &mut Weather) -> Self {
        weather.fast_clocks = None;
        weather.wrong_clock = weather.wrong_clock.map(|(node, ahead_ms)| (node, ahead_ms.abs()));
        // A replayed clock report acts like a clock that is behind.
        weather.playback_every_ns = 0;
        weather.value_bytes_max = weather.value_bytes_max.min(40);
        let mut workload = Self { rng: Rng::with_seed(!seed), idle: 0..0, clock_reports_lost_until: 0 };
        workload.plan_idle_period(0);
        workload
    }

    fn plan_idle_period(&mut self, now: u64) {
        let start = now + self.rng.u64(300..900) * MS;
        self.idle = start..start + self.rng.u64(TTL_MS..3 * TTL_MS) * MS;
    }

    /// A command to send in place of a regular one, if any.
    pub(super) fn next_command(&mut self, now: u64) -> Option<Vec<u8>> {
        let filler = [b't', self.rng.u8(..)];
        let (key, condition) = match self.rng.u8(0..4) {
            draw if draw == 0 || now < self.clock_reports_lost_until => {
                (LOCK_KEY, Some(SetCondition::Absent))
            }
            _ if now + FILL_NS >= self.idle.start => (&filler[..], None),
            _ => return None,
        };
        let options = SetOptions { condition, expiry: Expiry::In(TTL_MS as i64), return_old: false };
        Some(Command::SetWith { key, value: &[0; 32], options }.encoded().expect("a short key"))
    }
}

impl World {
    /// The end of the current idle period, if there is one.
    pub(super) fn idle_until(&self) -> Option<u64> {
        let idle = &self.clients.expiry.as_ref()?.idle;
        (!self.calm && idle.contains(&self.now)).then_some(idle.end)
    }

    /// Ends an idle period that is over, usually with a failover that loses clock reports.
    pub(super) fn step_expiry(&mut self) {
        let Some(workload) = &mut self.clients.expiry else { return };
        self.clients.ttl.observe(self.now, self.checker.committed_ops());
        if self.calm || self.now + MS < workload.idle.end {
            return;
        }
        workload.plan_idle_period(self.now);
        self.trace.line(self.now, |line| line.push_str("an idle period ends"));
        if workload.rng.u8(0..4) > 0 {
            workload.clock_reports_lost_until = self.now + workload.rng.u64(STALL_NS..4 * STALL_NS);
            for machine in &mut self.nodes {
                if matches!(&machine.process, Process::Asleep(driver) if driver.replica().is_leading()) {
                    machine.stopped_until = self.now + STALL_NS;
                }
            }
        }
    }

    /// Whether this frame is a clock report that the network drops.
    pub(super) fn loses_clock_report(&self, frame: &[u8]) -> bool {
        let message = || {
            let (_, body) = wire::parse(super::wire::datagram(frame)?).ok()?;
            let Packet::Peer(bytes) = Packet::parse(body).ok()? else { return None };
            codec::decode(bytes).ok()
        };
        self.clients.expiry.as_ref().is_some_and(|workload| self.now < workload.clock_reports_lost_until)
            && matches!(message(), Some(PeerMessage::Host { .. }))
    }
}
