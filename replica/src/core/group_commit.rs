//! Forms the leader's writes into groups that every member stores with one sync.
//!
//! A member has one sync in flight, and a batch that arrives during it waits for the next. If the leader sent each write
//! at once, the members' syncs would run out of phase, and a write would wait for the latest of them. So the leader
//! holds new writes until its own sync ends, or the last group commits without it, and then sends them together. It gives the
//! last group a fraction of a sync more to commit, because a quorum is only then ready for the next.
//!
//! Clients that wait for each response would still settle into two groups that take turns. The leader therefore also waits,
//! for a fraction of a sync, until the writes of the last group have been followed by as many new ones. It backs off
//! if they do not come, as under a load with a fixed rate.
//!
//! Holding makes the stages take turns: nobody sends, applies or replies during the sync. So a busy leader sends a group as soon as
//! its measured time for that many ops reaches a fraction of its shortest sync. A larger load then forms several groups, which
//! overlap. Nothing is held at all while a commit takes much longer than a sync, as with distant followers or fast disks.
//!
//! [`GroupCommit`] is the leader's part, and [`SyncDelay`] the follower's.

use electrode::types::OpNumber;

use super::context::NEVER;
use super::log::Log;
use super::peers::WINDOW_DATAGRAMS_MIN;
use crate::wire::batch;

/// A group leaves once this many such groups would keep the leader busy for a sync. The leader's time is only a part of
/// a group's round trip, which also takes that of the followers and the clients.
const GROUPS_PER_SYNC: f64 = 5.0;
/// A leader that is busy for less than this share of the time has too little work to overlap, and one sync serves its load best.
const BUSY_SHARE_MIN: f64 = 0.25;
/// A pause counts towards that time for at most this many syncs.
const IDLE_SYNCS_MAX: u64 = 4;
/// The shortest sync grows by one part in this many with each longer one, so that it follows a disk that has become slower.
const SHORTEST_SYNC_MEMORY: u64 = 128;
/// Writes are held only while a commit takes at most this many syncs.
const COMMIT_SYNCS_MAX: u64 = 2;
/// The weight of a new sample in the smoothed times is one in this many.
const SMOOTHING: u64 = 8;
/// Each vain wait doubles the number of groups until the next one, up to this many times.
const MISSES_MAX: u32 = 6;
/// Bounds a [`SyncDelay`] after the disk has stalled.
const SYNC_DELAY_NS_MAX: u64 = 1_000_000;

/// How far the leader is with the ops that it has sent.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum LastGroup {
    Syncing,
    Synced,
    Committed,
}

/// The wait for the successors of the last group's writes.
#[derive(Copy, Clone, Debug)]
struct Wait {
    /// The ops that were queued when the group was synced, and those of the group.
    queued_ops: u64,
    synced_ops: u64,
    has_held: bool,
}

impl Wait {
    /// The wait ends early with this many queued ops.
    fn expected_ops(&self) -> u64 {
        self.queued_ops + self.synced_ops
    }

    /// It was in vain if it ends with fewer than this many.
    fn worthwhile_ops(&self) -> u64 {
        self.expected_ops() - self.synced_ops / 4
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The smoothed times from sending a batch until its sync and its commit. `sync_ns` is 0 while acks need no sync.
    sync_ns: u64,
    commit_ns: u64,
    /// When the last sync and the last commit were recorded. The batches of a group can report them one by one.
    synced_at: u64,
    committed_at: u64,
    /// Decaying sums of the leader's time for its ops, of their number, and of the time in which they passed.
    work_ns: f64,
    work_ops: f64,
    elapsed_ns: f64,
    /// The shortest recent sync. It stands for the part of a sync that does not depend on the bytes, which each further group pays again.
    shortest_sync_ns: u64,
    /// Whether the last group was sent because of its size.
    is_overlapping: bool,
    /// Whether ops were queued when the last sync ended.
    had_queued: bool,
    /// When all waits after the last sync end.
    waits_until: u64,
    wait: Option<Wait>,
    /// Whether a group is being sent, which the congestion windows may spread over time.
    is_sending: bool,
    /// The vain waits minus the worthwhile ones, and the number of groups until the next wait.
    misses: u32,
    groups_without_wait: u32,
}

fn smooth(average: &mut u64, sample: u64) {
    *average = if *average == 0 { sample } else { (*average * (SMOOTHING - 1) + sample) / SMOOTHING };
}

impl GroupCommit {
    pub(crate) fn is_active(&self) -> bool {
        self.sync_ns > 0 && self.commit_ns <= COMMIT_SYNCS_MAX * self.sync_ns
    }

    /// Whether ops wait for the last group's sync or are expected to, and further ops would hardly end that wait.
    pub(crate) fn awaits_sync(&self, has_queued: bool) -> bool {
        (has_queued || self.had_queued) && self.is_active() && !self.is_sending && !self.is_overlapping
    }

    /// Whether the queued ops are the rest of a group, so that even a batch that is not full must follow at once.
    pub(crate) fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Records that the leader has synced `synced_ops` ops, the last of them `sync_ns` after it was sent.
    pub(crate) fn on_synced(&mut self, now: u64, sync_ns: u64, synced_ops: u64, queued_ops: u64) {
        let before = self.synced_at;
        if std::mem::replace(&mut self.synced_at, now) != now {
            let forgotten_ns = self.shortest_sync_ns + self.shortest_sync_ns.div_ceil(SHORTEST_SYNC_MEMORY);
            self.shortest_sync_ns = if forgotten_ns == 0 { sync_ns } else { sync_ns.min(forgotten_ns) };
            smooth(&mut self.sync_ns, sync_ns);
            self.had_queued = queued_ops > 0;
            let decay = 1.0 - 1.0 / SMOOTHING as f64;
            (self.work_ns, self.work_ops) = (self.work_ns * decay, self.work_ops * decay);
            self.elapsed_ns = self.elapsed_ns * decay + (now - before).min(IDLE_SYNCS_MAX * sync_ns) as f64;
            // Any wait below one sync beats two groups that take turns.
            self.waits_until = now + sync_ns.min(self.sync_ns) * 3 / 4;
            self.wait = (self.groups_without_wait == 0).then_some(Wait {
                queued_ops,
                synced_ops: 0,
                has_held: false,
            });
            self.groups_without_wait = self.groups_without_wait.saturating_sub(1);
        }
        self.work_ops += synced_ops as f64;
        self.wait.iter_mut().for_each(|wait| wait.synced_ops += synced_ops);
    }

    /// Records that the leader has spent this time on sending ops, or on applying them and replying.
    pub(crate) fn on_work(&mut self, ns: u64) {
        self.work_ns += ns as f64;
    }

    /// Records that a batch has committed `commit_ns` after it was sent.
    pub(crate) fn on_committed(&mut self, now: u64, commit_ns: u64) {
        if std::mem::replace(&mut self.committed_at, now) != now && self.sync_ns > 0 {
            smooth(&mut self.commit_ns, commit_ns);
        }
    }

    /// Records that the queue is empty, so that later ops form a new group.
    pub(crate) fn on_sent_all(&mut self) {
        self.is_sending = false;
    }

    /// Returns until when the queued ops are held, or `None` if they may be sent.
    pub(crate) fn hold_until(&mut self, now: u64, last: LastGroup, ops: u64) -> Option<u64> {
        if self.is_sending || !self.is_active() {
            return None;
        }
        let work_ns = ops as f64 * self.work_ns / self.work_ops.max(1.0);
        let is_large = work_ns * GROUPS_PER_SYNC >= self.shortest_sync_ns as f64
            && self.work_ns >= self.elapsed_ns * BUSY_SHARE_MIN;
        if !is_large {
            if last == LastGroup::Syncing {
                return Some(NEVER);
            }
            if now < self.waits_until {
                let wait = self.wait.as_mut().filter(|wait| ops < wait.expected_ops());
                if wait.map(|wait| wait.has_held = true).is_some() || last == LastGroup::Synced {
                    return Some(self.waits_until);
                }
            }
        }
        self.is_overlapping = is_large;
        match self.wait.take().filter(|wait| wait.has_held) {
            Some(wait) if ops >= wait.worthwhile_ops() => self.misses = self.misses.saturating_sub(1),
            Some(_) => {
                self.groups_without_wait = (1 << self.misses) - 1;
                self.misses = (self.misses + 1).min(MISSES_MAX);
            }
            None => {}
        }
        self.is_sending = true;
        None
    }
}

/// Delays a follower's sync while the rest of a group is arriving.
///
/// A large group takes several packets, and the first one wakes the follower. If that started the sync, the rest would
/// wait for a second one. The leader ends each batch of a group except the last inside a command, so a log that ends
/// there shows that more is on its way.
/// The delay is at most half a sync, because the rest may be lost, or may wait for an ack.
/// Without it, 32 clients that write 1 KiB lose about a tenth of their rate.
#[derive(Debug, Default)]
pub(super) struct SyncDelay {
    until: u64,
    /// When the last batch arrived or the last sync ended. The next sync starts no earlier.
    busy_at: u64,
    /// The duration of the last sync, or 0 if it ended inside a command. A delay is then useless, because the
    /// leader sends a steady stream or waits for acks.
    sync_ns: u64,
}

impl SyncDelay {
    /// Records a batch. `is_first` says that all earlier ones are synced. Only such a batch starts a delay.
    pub(crate) fn on_logged(&mut self, now: u64, is_first: bool) {
        self.busy_at = now;
        if is_first {
            self.until = now + (self.sync_ns / 2).min(SYNC_DELAY_NS_MAX);
        }
    }

    pub(crate) fn on_synced(&mut self, now: u64, log: &Log, op: OpNumber) {
        let sync_ns = if ends_inside_short_command(log, op) { 0 } else { now.saturating_sub(self.busy_at) };
        *self = Self { until: 0, busy_at: now, sync_ns };
    }

    /// Returns until when the sync of `log` should wait, or `None` if it should start.
    pub(crate) fn until(&self, now: u64, log: &Log) -> Option<u64> {
        (now < self.until && ends_inside_short_command(log, log.last_op())).then_some(self.until)
    }
}

/// Returns whether the batch that ends at `op` leaves a short command incomplete.
/// A longer command may exceed the congestion window even if it is the only write, and must not wait in each round trip.
fn ends_inside_short_command(log: &Log, op: OpNumber) -> bool {
    let last = log.get(op).and_then(|entry| batch::open(&entry.payload).ok()?.1.last()?.ok());
    last.is_some_and(|entry| !entry.is_last_part() && u64::from(entry.parts) <= WINDOW_DATAGRAMS_MIN)
}
