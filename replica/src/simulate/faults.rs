//! Faults that come by the clock: links that break, processes that are stopped, machines that die, some of them for
//! good, and somebody who plays back what was said before.

use super::disk::Disk;
use super::machine::{Copied, Fate, Machine, Process};
use super::weather::{MS, US};
use super::world::{Fault, Happening, World};
use crate::config::Durability;
use crate::core::Electorate;
use electrode::types::ReplicaId;

/// How long after the faults everything must have settled (C10).
const SETTLE_NS: u64 = 4_000 * MS;
/// Requests that each client makes after the faults.
const LAST_REQUESTS: u32 = 10;
/// How long a leader may take to give its view away.
const LEAVE_NS_MAX: u64 = 9 * MS;

impl World {
    /// Plans the first fault of each kind.
    pub(super) fn plan_faults(&mut self) {
        for fault in Fault::ALL {
            self.plan_fault(fault);
        }
        let end = self.weather.storm_ns;
        self.plan(end, Happening::Calm);
        self.plan(end + SETTLE_NS, Happening::Deadline);
    }

    fn plan_fault(&mut self, fault: Fault) {
        let every = match fault {
            Fault::Partition => self.weather.partition_every_ns,
            Fault::Clog => self.weather.clog_every_ns,
            Fault::Kill => self.weather.kill_every_ns,
            Fault::PowerLoss => self.weather.power_loss_every_ns,
            Fault::Stop => self.weather.stop_every_ns,
            Fault::Gone => self.weather.gone_every_ns,
            Fault::Playback => self.weather.playback_every_ns,
            Fault::Leave => self.weather.leave_every_ns,
            Fault::Restore => self.weather.restore_every_ns,
            Fault::Full => self.weather.full_every_ns,
            Fault::Vote => self.weather.vote_every_ns,
        };
        if every > 0 {
            let at = self.after(every);
            self.plan(at, Happening::Fault(fault));
        }
    }

    pub(super) fn fault(&mut self, fault: Fault) {
        // Whoever plays back does not stop when nothing else goes wrong: C10 must hold all the same.
        if self.calm && fault != Fault::Playback {
            return;
        }
        self.plan_fault(fault);
        if self.idle_until().is_some() {
            return;
        }
        let members = self.weather.members;
        let node = self.rng.usize(0..members);
        let now = self.now;
        match fault {
            Fault::Partition => self.partition(node),
            Fault::Clog => {
                let to = self.rng.usize(0..members);
                self.links[node][to].clogged_until = now + self.rng.u64(MS..40 * MS);
            }
            Fault::Stop => {
                let until = now + self.rng.u64(MS..40 * MS);
                trace!(self, "r{node} is stopped until {:.3} ms", until as f64 / 1e6);
                self.nodes[node].stopped_until = until;
            }
            Fault::Kill | Fault::Full | Fault::Leave | Fault::Gone if !self.may_lose(node) => {}
            Fault::Kill => self.nodes[node].dies_in = Some(self.rng.u32(0..60)),
            Fault::PowerLoss
                if node == 0 && self.weather.durability == Durability::Disk && self.rng.bool() =>
            {
                for node in 0..members {
                    self.nodes[node].dies_in = Some(0);
                    self.lost_power(node);
                }
            }
            Fault::PowerLoss => {
                let forgets = self.weather.durability == Durability::Process;
                if self.may_lose(node) && (!forgets || self.may_forget(node)) {
                    self.nodes[node].dies_in = Some(0);
                    self.lost_power(node);
                }
            }
            Fault::Playback => self.play_back(node),
            Fault::Vote => self.wish(node),
            Fault::Restore => self.copy_or_restore(node),
            Fault::Full => {
                // With its log on disk it ends at the next write.
                let until = now + self.rng.u64(MS..100 * MS);
                trace!(self, "the disk of r{node} is full until {:.3} ms", until as f64 / 1e6);
                self.nodes[node].full_until = until;
            }
            Fault::Leave => {
                trace!(self, "r{node} is asked to leave");
                self.nodes[node].leaves_by = Some(self.weather.time_of(node, now) + LEAVE_NS_MAX);
            }
            Fault::Gone => {
                if self.may_do_without(node) {
                    self.goes_for_good(node);
                }
            }
        }
    }

    /// Makes a copy of a disk, or has the replica start from the one that there is. That it is noticed is promised only where all
    /// others have met a life that the copy does not know of (D7).
    fn copy_or_restore(&mut self, node: usize) {
        // Nobody asks one without a vote what it forgot, until it may get one: then it would recover, whoever is lost at that moment.
        if node >= self.weather.voters() && self.weather.vote_every_ns > 0 {
            return;
        }
        let machine = &self.nodes[node];
        let (life, latest) = (ReplicaId(node as u8), machine.disk.incarnation);
        let Some(copy) = &machine.copy else {
            let mut disk = machine.disk.clone();
            disk.crash(&mut self.rng);
            // Once in a while the disk itself will be lost (D9).
            if latest % 4 == 3 {
                disk = Disk::of_replacement(latest);
            }
            trace!(self, "a copy is made of the disk of r{node}");
            self.nodes[node].copy = (latest > 0).then_some(Copied { disk, is_due: false });
            return;
        };
        let others =
            self.nodes.iter().enumerate().filter(|(other, _)| *other != node).map(|(_, machine)| machine);
        let all_know = others.filter(|m| m.fate == Fate::Returns).all(|m| m.disk.past.met(life) == latest);
        if copy.disk.incarnation < latest
            && all_know
            && machine.fate == Fate::Returns
            && self.may_forget(node)
            && self.may_lose(node)
            && !self.revives_old_quorum(node, &copy.disk)
        {
            trace!(self, "r{node} will start from the copy");
            let machine = &mut self.nodes[node];
            machine.copy.iter_mut().for_each(|copy| copy.is_due = true);
            machine.dies_in = Some(self.rng.u32(0..60));
        }
    }

    /// Whether a quorum of the voters that `copy` knows would be rolled back at once. They would need nobody who remembers more (D7).
    fn revives_old_quorum(&self, node: usize, copy: &Disk) -> bool {
        let old = copy.past.electorate().unwrap_or_else(|| Electorate::founders(self.weather.voters()));
        let is_rolled_back = |id: &ReplicaId| {
            let is_due = self.nodes[id.index()].copy.as_ref().is_some_and(|copy| copy.is_due);
            id.index() == node || is_due || !self.checker.is_whole(id.index())
        };
        !copy.past.forgot() && old.count(old.voters().iter().filter(is_rolled_back)) >= old.quorum()
    }

    /// A minority may be without its memory at a time, or without a part of it, or gone.
    fn may_forget(&self, node: usize) -> bool {
        let lost = |(other, machine): &(usize, &Machine)| {
            let is_due = machine.copy.as_ref().is_some_and(|copy| copy.is_due);
            *other != node
                && (is_due
                    || machine.lost_power
                    || machine.fate != Fate::Returns
                    || !self.checker.is_whole(*other))
        };
        self.is_minority(node, lost)
    }

    /// A minority may be away for ever, whatever the durability. A new group begins only with all of its members.
    fn may_do_without(&self, node: usize) -> bool {
        let has_begun = self.nodes.iter().any(|machine| machine.disk.state.is_some());
        has_begun && self.nodes[node].fate == Fate::Returns && self.may_forget(node)
    }

    /// The machine is gone, or only what was in its data directory, or that is replaced by one of an earlier founding.
    fn goes_for_good(&mut self, node: usize) {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let left: Vec<_> =
            others.map(|(_, machine)| machine).filter(|machine| machine.fate == Fate::Returns).collect();
        // Whoever never met the old memory cannot tell the new one from a first start (D6).
        let all_know = left.iter().all(|m| m.disk.met.get(node).is_some_and(|met| *met != 0));
        // Whoever has no number yet can be turned away by the other founding (D8).
        let has_number = |disk: &Disk| disk.past.founding() != 0;
        let all_have_numbers =
            left.iter().all(|m| has_number(&m.disk) && m.copy.iter().all(|copy| has_number(&copy.disk)));
        // A quorum of initial voters without a memory would found the group again, if it were told not to wait for the others.
        let founders = self.weather.voters();
        let begins = |machine: &&Machine| !matches!(machine.fate, Fate::Returns | Fate::Gone);
        let begin = self.nodes[..founders].iter().filter(begins).count();
        let is_minority = node >= founders || 2 * (begin + 1) < founders;
        let fate = match self.rng.u8(0..4) {
            _ if !is_minority => Fate::Gone,
            0 | 1 if all_know => Fate::BeginsAnew { wiped: false },
            2 if all_have_numbers => Fate::IsOfThePast { replaced: false },
            _ => Fate::Gone,
        };
        trace!(self, "r{node} will be lost: {fate:?}");
        self.nodes[node].fate = fate;
        self.nodes[node].dies_in = Some(self.rng.u32(0..60));
    }

    /// One link, all links of a machine, or the group in two; one way or both ways.
    fn partition(&mut self, node: usize) {
        let members = self.weather.members;
        let until = self.now + self.rng.u64(MS..60 * MS);
        let (out, back) = [(true, false), (false, true), (true, true)][self.rng.usize(0..3)];
        let (side, others) = match self.rng.u8(0..3) {
            0 => (1 << node, 1 << self.rng.usize(0..members)),
            1 => (1 << node, u32::MAX),
            _ => (1 << node | self.rng.u32(..), u32::MAX),
        };
        let all = u32::MAX >> (32 - members);
        trace!(self, "cut: {:05b} from {:05b}, out {out}, back {back}", side & all, others & all);
        let is_in = |set: u32, node: usize| set >> node & 1 == 1;
        for from in (0..members).filter(|from| is_in(side, *from)) {
            for to in (0..members).filter(|to| is_in(others, *to) && !is_in(side, *to)) {
                for (from, to) in [(from, to)].into_iter().filter(|_| out).chain(back.then_some((to, from))) {
                    self.links[from][to].blocked = true;
                    self.plan(until, Happening::Mend { from, to });
                }
            }
        }
    }

    /// Whether durability promises that the group survives this loss too: in mode `memory` a minority may be
    /// without its memory at a time (what was lost is lost until it has recovered), in mode `disk` all may be, and in mode
    /// `process` all processes may die.
    fn may_lose(&self, node: usize) -> bool {
        let lost = |(other, machine): &(usize, &Machine)| {
            let gone = machine.dies_in.is_some() || machine.leaves_by.is_some();
            let gone = gone || matches!(machine.process, Process::Dead);
            let gone = gone || machine.doomed || machine.fate != Fate::Returns;
            *other != node && (gone || !self.checker.is_whole(*other))
        };
        !self.memory_only() || self.is_minority(node, lost)
    }

    /// Whether the log is in memory only.
    pub(super) fn memory_only(&self) -> bool {
        self.weather.durability == Durability::Memory
    }

    /// The faults are over: all links work, all machines run that are still there.
    pub(super) fn calm_down(&mut self) {
        let now = self.now;
        trace!(self, "--- the faults are over");
        self.calm = true;
        self.weather.calm();
        self.links.iter_mut().flatten().for_each(|link| (link.blocked, link.clogged_until) = (false, 0));
        for node in 0..self.nodes.len() {
            let machine = &mut self.nodes[node];
            machine.stopped_until = 0;
            machine.full_until = 0;
            machine.leaves_by = None;
            if machine.dies_in.is_some_and(|left| left > 0) && machine.fate == Fate::Returns {
                machine.dies_in = None;
            }
            self.wake(node, now);
        }
        self.clients.finish(LAST_REQUESTS);
        for client in 0..self.clients.len() {
            self.plan(now + US, Happening::ClientTimer { client });
        }
    }

    pub(super) fn too_late(&mut self) {
        let stuck = self.settled().err().unwrap_or_default();
        let violation = super::check::Violation::new("C10", 0, format!("not settled in time: {stuck}"));
        self.violate(Err(violation));
    }
}
