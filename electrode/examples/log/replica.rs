//! One member. Electrode copies, logs, acknowledges and counts; what is left are elections, catching up and resends.
//!
//! ```text
//!  Follow ── the leader is silent ──> Between ── votes of a majority ──> Lead
//!  Follow <── holds the leader's log ── Between <── a later view is heard of ── Follow, Lead
//! ```
//!
//! A view belongs to one member, and only to the next view that is its own does a member stand for election. A vote says
//! "your log is as good as mine", so whoever has a majority of them holds all that was ever acknowledged. Numbers in
//! brackets are those of the duties in `docs/protocol.md`.

use std::time::Duration;

use electrode::config::EndpointConfig;
use electrode::quorum::majority;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Patience, Round};

use super::Result;
use super::letter::{LINE_BYTES_MAX, Letter, lines_that_fit};
use super::memory::Memory;

/// How often a leader resends and the others ask.
const TICK_NS: u64 = 5_000_000;
/// How long a leader may be silent before the member whose turn is next stands for election; the one after that waits
/// twice as long.
const SILENCE_NS: u64 = 200_000_000;
/// Resends to one member at a time.
const RESENDS: u64 = 32;

enum Role {
    /// Ops after `inherited` are this view's own.
    Lead {
        inherited: OpNumber,
    },
    Follow,
    /// Between two views, the gate frozen. The old log stays as it is until the new one is complete [12].
    Between {
        votes: ReplicaSet,
        /// The leader's log behind what is committed here.
        fetched: Vec<String>,
        /// Enough of it.
        until: OpNumber,
    },
}

pub struct Replica {
    endpoint: Endpoint,
    me: ReplicaId,
    members: usize,
    memory: Memory,
    role: Role,
    /// Op n is line n - 1.
    log: Vec<String>,
    /// The view whose leader ordered the log, which is not the view of its last op.
    log_view: View,
    /// Highest op that was heard to be committed.
    heard_commit: OpNumber,
    /// The log is not one that was lost with an earlier life.
    has_log: bool,
    /// The life in which each member was last heard.
    lives: Vec<u32>,
    /// Since when the leader could have been heard.
    since_ns: u64,
    tick_ns: u64,
    /// For tests: chance that what this member sends is lost on the way, and the dice.
    loss: (f64, fastrand::Rng),
}

impl Replica {
    /// `config.incarnation` is taken from `memory`.
    pub fn open(mut config: EndpointConfig, memory: Memory, loss: (f64, fastrand::Rng)) -> Result<Self> {
        config.incarnation = memory.life; // [1]
        let (me, members, founds) = (config.me, config.members.len(), memory.life == 1);
        let lives = vec![config.peer_incarnation; members];
        let endpoint = Endpoint::open(config)?;
        let mut replica = Self {
            me,
            members,
            memory,
            role: Role::Between { votes: ReplicaSet::EMPTY, fetched: vec![], until: OpNumber(u64::MAX) },
            log: vec![],
            log_view: View(0),
            heard_commit: OpNumber(0),
            has_log: founds,
            lives,
            since_ns: 0,
            tick_ns: 0,
            loss,
            endpoint,
        };
        match (founds, replica.leader_of(View(0)) == me) {
            (true, true) => replica.lead()?,
            (true, false) => replica.follow()?,
            (false, _) => {}
        }
        Ok(replica)
    }

    /// The view that this member leads, if it does.
    pub fn leads(&self) -> Option<View> {
        matches!(self.role, Role::Lead { .. }).then_some(self.memory.view)
    }

    /// The log; what is committed is the beginning of it.
    pub fn log(&self) -> &[String] {
        &self.log
    }

    pub fn commit(&self) -> OpNumber {
        self.heard_commit.min(self.last_op())
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Leader: a new line. It is acknowledged once [`Replica::commit`] has reached it in the same view.
    pub fn append(&mut self, line: &str) -> Result<OpNumber> {
        if line.len() > LINE_BYTES_MAX {
            return Err(
                format!("a line of {} bytes exceeds the limit of {LINE_BYTES_MAX}", line.len()).into()
            );
        }
        self.log.push(line.into());
        let op = self.last_op();
        let round = self.round(op);
        let round = Round { targets: self.survivors(round.targets), ..round };
        self.endpoint.elec_broadcast(&round, line.as_bytes())?;
        Ok(op)
    }

    /// Waits for news for so long, and does what there is to do.
    pub fn step(&mut self, timeout: Duration) -> Result {
        self.endpoint.wait(timeout, Patience::Eager)?;
        let (log, heard_commit) = (&mut self.log, &mut self.heard_commit);
        let (mut letters, mut newest) = (vec![], View(0));
        self.endpoint.elec_poll_message(64, &mut |event| match event {
            Event::Logged { payload, .. } => log.push(line(payload)),
            Event::Quorum { last: op, .. } | Event::Commit { commit: op, .. } => {
                *heard_commit = op.max(*heard_commit);
            }
            Event::NewerView { view, .. } => newest = newest.max(view),
            Event::Message { sender: Some(sender), incarnation, payload, .. } => {
                letters.push((sender, incarnation, payload.to_vec()));
            }
            _ => {}
        })?;
        for (sender, life, letter) in letters {
            let known = &mut self.lives[sender.index()];
            if life > *known {
                *known = life;
                self.endpoint.expect_incarnation(sender, life); // [2]
            }
            if let Ok(letter) = serde_json::from_slice(&letter)
                && life == self.lives[sender.index()]
            {
                self.on_letter(sender, letter)?;
            }
        }
        if newest > self.memory.view {
            self.enter(newest)?;
        }
        let now = self.endpoint.now_ns();
        if now > self.tick_ns + SILENCE_NS / 2 {
            // Whoever was away itself cannot say that the leader was silent.
            self.since_ns = now;
        }
        if now >= self.tick_ns {
            self.tick()?;
            self.tick_ns = now + TICK_NS;
        }
        Ok(self.endpoint.flush()?)
    }

    fn on_letter(&mut self, sender: ReplicaId, letter: Letter) -> Result {
        match letter {
            // Without its log it has no vote [15].
            Letter::Elect { view, log_view, last_op } if self.has_log && self.leader_of(view) == sender => {
                if view > self.memory.view {
                    self.enter(view)?;
                }
                let promised = view == self.memory.view && matches!(self.role, Role::Between { .. });
                if promised && (log_view, last_op) >= (self.log_view, self.last_op()) {
                    self.send(ReplicaSet::EMPTY.with(sender), &Letter::Vote { view })?;
                }
            }
            // Without its log it may be the vote for an earlier life [14].
            Letter::Vote { view } if self.has_log && view == self.memory.view => self.on_vote(sender)?,
            Letter::Ask { view, life, from } if self.leads().is_some() => {
                if view > self.memory.view {
                    // It has promised a view that never began, and may not come back to this one.
                    return self.stand(view);
                }
                self.answer(sender, life, from)?;
            }
            Letter::Log { view, life, from, lines, last_op }
                if life == self.memory.life && self.leader_of(view) == sender && view >= self.memory.view =>
            {
                if view > self.memory.view {
                    self.enter(view)?;
                }
                self.on_log(from, lines, last_op)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Leaves for another view: from here on nothing is acknowledged or counted in an earlier one.
    fn enter(&mut self, view: View) -> Result {
        let log = &mut self.log;
        self.endpoint.gate().freeze(&mut |event| {
            if let Event::Logged { payload, .. } = event {
                log.push(line(payload)); // [10]
            }
        })?;
        self.memory.promise(view)?; // [11]
        self.role = Role::Between { votes: ReplicaSet::EMPTY, fetched: vec![], until: OpNumber(u64::MAX) };
        self.since_ns = self.endpoint.now_ns();
        Ok(())
    }

    /// Stands for election in the next view that is this member's own.
    fn stand(&mut self, above: View) -> Result {
        let mut view = above.next();
        while self.leader_of(view) != self.me {
            view = view.next();
        }
        self.enter(view)?;
        self.on_vote(self.me)?;
        self.tick()
    }

    fn on_vote(&mut self, from: ReplicaId) -> Result {
        let Role::Between { votes, .. } = &mut self.role else { return Ok(()) };
        *votes = votes.with(from);
        if votes.len() >= majority(self.members) { self.lead() } else { Ok(()) }
    }

    fn lead(&mut self) -> Result {
        let inherited = self.last_op();
        self.log_view = self.memory.view;
        self.role = Role::Lead { inherited };
        self.endpoint.gate().lead(self.log_view, inherited)?;
        // [5]: an empty line of this view, with which all before it are committed.
        self.append("").map(drop)
    }

    /// A part of the leader's log. Complete, it takes the place of what was not committed here [12].
    fn on_log(&mut self, from: OpNumber, mut lines: Vec<String>, last_op: OpNumber) -> Result {
        let kept = self.commit().0;
        let Role::Between { fetched, until, .. } = &mut self.role else { return Ok(()) };
        *until = last_op.min(*until);
        let held = kept + fetched.len() as u64;
        if from.0 != held + 1 {
            return Ok(());
        }
        fetched.append(&mut lines);
        if kept + (fetched.len() as u64) < until.0 {
            return self.ask();
        }
        self.log.truncate(kept as usize);
        self.log.append(fetched);
        self.follow()
    }

    /// The log is that of the view's leader.
    fn follow(&mut self) -> Result {
        (self.log_view, self.has_log) = (self.memory.view, true);
        self.role = Role::Follow;
        self.since_ns = self.endpoint.now_ns();
        let (view, last_op) = (self.log_view, self.last_op());
        let leader = self.leader_of(view);
        self.endpoint.gate().follow(view, leader, last_op)?;
        Ok(())
    }

    fn answer(&mut self, to: ReplicaId, life: u32, from: OpNumber) -> Result {
        let lines = lines_that_fit(&self.log, from, self.endpoint.payload_bytes_max());
        let (view, last_op) = (self.memory.view, self.last_op());
        self.send(ReplicaSet::EMPTY.with(to), &Letter::Log { view, life, from, lines, last_op })
    }

    fn ask(&mut self) -> Result {
        let Role::Between { fetched, .. } = &self.role else { return Ok(()) };
        let from = OpNumber(self.commit().0 + fetched.len() as u64 + 1);
        self.send(self.others(), &Letter::Ask { view: self.memory.view, life: self.memory.life, from })
    }

    /// What packets that got lost make necessary, and leaders.
    fn tick(&mut self) -> Result {
        let (view, now) = (self.memory.view, self.endpoint.now_ns());
        let heard_ns = match self.role {
            Role::Lead { inherited } => return self.resend(inherited),
            // [8]: most of what a leader says never reaches the process.
            Role::Follow => self.endpoint.last_leader_ns().max(self.since_ns),
            Role::Between { .. } => self.since_ns,
        };
        let turn = match (self.me.index() + self.members - self.leader_of(view).index()) % self.members {
            0 => self.members,
            turn => turn,
        };
        if self.has_log && now.saturating_sub(heard_ns) > SILENCE_NS * turn as u64 {
            self.stand(view)
        } else if matches!(self.role, Role::Follow) {
            Ok(())
        } else if self.has_log && self.leader_of(view) == self.me {
            let (log_view, last_op) = (self.log_view, self.last_op());
            self.send(self.others(), &Letter::Elect { view, log_view, last_op })
        } else if now >= self.endpoint.earlier_life_ends_ns() {
            self.ask() // [16]
        } else {
            Ok(())
        }
    }

    /// [4]: each op again to whoever has not acknowledged it. What was there before the view began they ask for.
    fn resend(&mut self, inherited: OpNumber) -> Result {
        for peer in self.others().iter() {
            let held = self.endpoint.acked(peer).max(inherited).0;
            for op in (held + 1..=self.last_op().0).take(RESENDS as usize) {
                let to = self.survivors(ReplicaSet::EMPTY.with(peer));
                let line = &self.log[op as usize - 1];
                self.endpoint.resend(&self.round(OpNumber(op)), to, line.as_bytes())?;
            }
        }
        let to = self.survivors(self.others());
        Ok(self.endpoint.send_commit(self.commit(), to)?)
    }

    fn send(&mut self, to: ReplicaSet, letter: &Letter) -> Result {
        let to = self.survivors(to);
        Ok(self.endpoint.broadcast_message(to, &serde_json::to_vec(letter)?)?)
    }

    /// Those of `to` whom a packet reaches.
    fn survivors(&mut self, to: ReplicaSet) -> ReplicaSet {
        let (chance, dice) = &mut self.loss;
        to.iter().filter(|_| dice.f64() >= *chance).collect()
    }

    fn round(&self, op: OpNumber) -> Round {
        Round::majority(self.members, self.me, op..=op, self.commit())
    }

    fn others(&self) -> ReplicaSet {
        ReplicaSet::all(self.members).without(self.me)
    }

    fn last_op(&self) -> OpNumber {
        OpNumber(self.log.len() as u64)
    }

    fn leader_of(&self, view: View) -> ReplicaId {
        ReplicaId((view.0 % self.members as u64) as u8)
    }
}

fn line(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}
