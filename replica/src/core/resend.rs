//! Who misses what, and when it is sent again (L6).
//!
//! The leader knows of each member the highest op that it acknowledged; acknowledgements are cumulative, so
//! that is all there is to know. A member that is behind and makes no progress for `resend_ns` gets the
//! batches that it misses. If even that brings no progress it is silent, perhaps dead: it gets a probe of a
//! few batches at growing intervals. Whoever asks gets an answer at once ([`Resender::repair`]), and if he misses much a
//! little at a time, for what everybody waits for comes in between.
//!
//! A batch leaves the log as it went in, so a resend is identical to the first send.

use super::action::Outbox;
use super::pace::{self, Pace};
use super::{Action, NEVER, ReplicaConfig};
use crate::core::log::Log;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

/// Batches that leave at once for one who misses many, and the time until more do.
const AT_ONCE: usize = 32;
const PAUSE_NS: u64 = 100_000;
/// One who lacks more committed ops than so many answers hold is far behind. While others commit he is owed two ops for each new one.
const FAR_ANSWERS: u64 = 16;
/// What he is owed is spread over so many portions: after a pause many ops commit at once, and those behind them wait already.
const SPREAD: u64 = 16;

#[derive(Copy, Clone, Debug)]
struct Progress {
    /// Introduced itself; before that it holds nothing and its gate is closed.
    known: bool,
    /// Highest op acknowledged in this view.
    acked: OpNumber,
    /// Acknowledgements up to this op may be those of an earlier incarnation.
    stale_upto: OpNumber,
    /// `acked` grew since `due` was set.
    progressed: bool,
    /// When the missing batches are sent again.
    due: u64,
    /// Current interval between resends.
    interval_ns: u64,
    /// Last op sent on request, and when.
    repaired: OpNumber,
    repaired_at: u64,
    /// Last op that it asked for, and when it gets more of them.
    asked_upto: OpNumber,
    go_on_at: u64,
    /// While it is far behind: ops that it is owed, those that it may get now, and when there are more.
    pace: Pace,
    owed: u64,
    credit: u64,
    paced_until: u64,
}

impl Progress {
    fn new(interval_ns: u64) -> Self {
        Self {
            known: false,
            acked: OpNumber(0),
            stale_upto: OpNumber(0),
            progressed: false,
            due: NEVER,
            interval_ns,
            repaired: OpNumber(0),
            repaired_at: 0,
            asked_upto: OpNumber(0),
            go_on_at: NEVER,
            pace: Pace::default(),
            owed: 0,
            credit: 0,
            paced_until: 0,
        }
    }
}

#[derive(Debug)]
pub(super) struct Resender {
    peers: Vec<Progress>,
    me: ReplicaId,
    interval_ns: u64,
    interval_max_ns: u64,
    quiet_ns: u64,
    batches: usize,
    repair_ops: u64,
    probe_batches: usize,
    /// Last op with which the view began: whoever entered the view holds it.
    inherited: OpNumber,
}

impl Resender {
    pub(super) fn new(config: &ReplicaConfig, inherited: OpNumber) -> Self {
        Self {
            peers: vec![Progress::new(config.resend_ns); config.everybody()],
            me: config.me,
            interval_ns: config.resend_ns,
            interval_max_ns: config.resend_max_ns,
            quiet_ns: config.repair_quiet_ns,
            batches: config.resend_batches,
            repair_ops: config.repair_ops,
            probe_batches: config.probe_batches,
            inherited,
        }
    }

    pub(super) fn add_member(&mut self) {
        self.peers.push(Progress::new(self.interval_ns));
    }

    /// Other times from now on.
    pub(super) fn set_pace(&mut self, config: &ReplicaConfig) {
        (self.interval_ns, self.interval_max_ns) = (config.resend_ns, config.resend_max_ns);
    }

    /// A member introduced itself: if there is a log, it needs all of it.
    pub(super) fn introduce(&mut self, now: u64, peer: ReplicaId, last_op: OpNumber) {
        let due = now + self.interval_ns;
        let peer = &mut self.peers[peer.index()];
        if peer.known {
            peer.stale_upto = last_op;
        }
        peer.known = true;
        if last_op > peer.acked {
            peer.due = peer.due.min(due);
        }
    }

    /// The library's maximum for a member; it only grows. Whether it did.
    pub(super) fn acked(&mut self, peer: ReplicaId, op: OpNumber) -> bool {
        let Some(peer) = self.peers.get_mut(peer.index()) else { return false };
        let grew = op > peer.acked;
        if grew {
            peer.acked = op;
            peer.progressed = true;
        }
        grew
    }

    /// A Prepare leaves for everybody: whoever held everything now has something to acknowledge.
    pub(super) fn sent(&mut self, now: u64) {
        for peer in &mut self.peers {
            if peer.known && peer.due == NEVER {
                peer.due = now + peer.interval_ns;
            }
        }
    }

    pub(super) fn deadline(&self) -> u64 {
        self.peers.iter().map(|peer| peer.due.min(peer.go_on_at)).min().unwrap_or(NEVER)
    }

    /// Highest op that a member acknowledged in this view.
    pub(super) fn acked_by(&self, peer: ReplicaId) -> OpNumber {
        self.peers.get(peer.index()).map_or(OpNumber(0), |peer| peer.acked)
    }

    /// Like [`Self::acked_by`], but 0 until the member's current incarnation is known to have acknowledged an op.
    pub(super) fn confirmed_by(&self, peer: ReplicaId) -> OpNumber {
        let peer = self.peers.get(peer.index()).filter(|peer| peer.acked > peer.stale_upto);
        peer.map_or(OpNumber(0), |peer| peer.acked)
    }

    /// Whether a member has acknowledged this op in this view, and with it all before.
    pub(super) fn holds(&self, peer: ReplicaId, op: OpNumber) -> bool {
        self.peers.get(peer.index()).is_some_and(|peer| peer.known && peer.acked >= op)
    }

    /// Everybody holds this op and all before it.
    pub(super) fn acked_by_all(&self) -> OpNumber {
        self.others().map(|peer| self.peers[peer.index()].acked).min().unwrap_or(OpNumber(u64::MAX))
    }

    /// Sends again to those whose time has come. Returns the number of batches sent.
    pub(super) fn tick(&mut self, now: u64, log: &Log, commit: OpNumber, outbox: &mut Outbox) -> u64 {
        let mut wanted = [(OpNumber(0), 0); MEMBERS_MAX];
        for (peer, (next, batches)) in self.peers.iter_mut().zip(&mut wanted) {
            if now < peer.due {
                continue;
            }
            if peer.progressed || peer.acked >= log.last_op() {
                peer.progressed = false;
                peer.interval_ns = self.interval_ns;
                peer.due = if peer.acked >= log.last_op() { NEVER } else { now + peer.interval_ns };
                continue;
            }
            let silent = peer.interval_ns > self.interval_ns;
            *batches = if silent { self.probe_batches } else { self.batches };
            *next = peer.acked.max(self.inherited).next().max(log.first_op());
            peer.interval_ns = (peer.interval_ns * 2).min(self.interval_max_ns);
            peer.due = now + peer.interval_ns;
        }
        // Each batch leaves once, for all who miss it: always the oldest that anybody still wants.
        let mut sent = 0;
        while let Some(oldest) = wanted.iter().filter(|(_, left)| *left > 0).map(|(next, _)| *next).min()
            && let Some(entry) = log.get(oldest)
        {
            let mut targets = ReplicaSet::EMPTY;
            for (index, (next, left)) in wanted.iter_mut().enumerate() {
                if *left > 0 && *next <= entry.last {
                    targets = targets.with(ReplicaId(index as u8));
                    *next = entry.last.next();
                    *left = if entry.last < log.last_op() { *left - 1 } else { 0 };
                }
            }
            let (first, last, payload) = (entry.first, entry.last, entry.payload.clone());
            outbox.push(Action::Resend { first, last, commit, payload, targets });
            sent += 1;
        }
        sent
    }

    /// Begins to send a member the batches that it asked for, oldest first. What was sent a moment ago is on its way and not sent
    /// again. Returns the number of batches sent.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn repair(
        &mut self,
        now: u64,
        from: ReplicaId,
        have: OpNumber,
        upto: OpNumber,
        log: &Log,
        commit: OpNumber,
        outbox: &mut Outbox,
    ) -> u64 {
        let peer = &mut self.peers[from.index()];
        let on_its_way = now < peer.repaired_at.saturating_add(self.quiet_ns);
        peer.repaired = if on_its_way { have.max(peer.repaired) } else { have };
        peer.asked_upto = upto.min(OpNumber(peer.repaired.0 + self.repair_ops));
        self.repair_on(now, from, log, commit, outbox)
    }

    /// The same for all who asked and have not got everything.
    pub(super) fn go_on(&mut self, now: u64, log: &Log, commit: OpNumber, outbox: &mut Outbox) -> u64 {
        let is_due = |peer: &ReplicaId| self.peers[peer.index()].go_on_at <= now;
        let due: ReplicaSet = self.others().filter(is_due).fold(ReplicaSet::EMPTY, ReplicaSet::with);
        due.iter().map(|peer| self.repair_on(now, peer, log, commit, outbox)).sum()
    }

    fn repair_on(
        &mut self,
        now: u64,
        to: ReplicaId,
        log: &Log,
        commit: OpNumber,
        outbox: &mut Outbox,
    ) -> u64 {
        let peer = &mut self.peers[to.index()];
        if now < peer.paced_until && peer.credit == 0 {
            peer.go_on_at = peer.paced_until;
            return 0;
        }
        peer.go_on_at = NEVER;
        let is_far = peer.repaired.0 + FAR_ANSWERS * self.repair_ops < commit.0;
        let meanwhile = peer.pace.look(now, commit).filter(|_| is_far);
        if let Some(meanwhile) = &meanwhile {
            peer.owed = (peer.owed + 2 * (commit.0 - meanwhile.after.0)).min(SPREAD * self.repair_ops);
            peer.credit = peer.credit.max(peer.owed / SPREAD);
            peer.paced_until = now + pace::PAUSE_NS;
        }
        let mut sent = 0;
        for entry in log.entries_from(peer.repaired.next()) {
            if entry.first > peer.asked_upto {
                break;
            }
            if sent == AT_ONCE {
                // All that was asked for: whoever gets less than that waits for the rest until a timer asks again.
                peer.go_on_at = now + PAUSE_NS;
                break;
            }
            if meanwhile.is_some() && peer.credit == 0 && sent > 0 {
                peer.go_on_at = peer.paced_until;
                break;
            }
            let (first, last, payload) = (entry.first, entry.last, entry.payload.clone());
            peer.credit = peer.credit.saturating_sub(last.0 - first.0 + 1);
            peer.owed = peer.owed.saturating_sub(last.0 - first.0 + 1);
            let targets = ReplicaSet::EMPTY.with(to);
            outbox.push(Action::Resend { first, last, commit, payload, targets });
            peer.repaired = last;
            sent += 1;
        }
        if sent > 0 {
            peer.repaired_at = now;
            // It is alive: no probe is needed, and what was just sent need not be sent by the timer.
            peer.interval_ns = self.interval_ns;
            peer.due = now + self.interval_ns;
        }
        sent as u64
    }

    fn others(&self) -> impl Iterator<Item = ReplicaId> {
        ReplicaSet::all(self.peers.len()).without(self.me).iter()
    }
}
