//! The replica as a function of its inputs: no socket, no clock, no randomness.
//!
//! ```text
//!  requests, messages ──┐                           ┌── Prepare, Resend, CommitNotice
//!  Logged, Commit, Gap ─┼──> Replica ──next_action──┼── Reply
//!  Quorum, acked ───────┤                           ├── Send, ExpectIncarnation, OpenGate
//!  ticks ───────────────┘ <──next_deadline──        └── Warn, Fatal
//! ```
//!
//! A driver calls `on_*` for what happened, then [`Replica::next_action`] until there is none, then sleeps
//! until something happens or [`Replica::next_deadline`]. Time is in nanoseconds from any origin.
//!
//! What the fast path does (`paper-notes/rules.md`) is not repeated here: followers' acknowledgements, their order and the
//! count of a quorum arrive as facts. What is left is Viewstamped Replication, one concept a file:
//!
//! | file | what | paper (VR Revisited) |
//! |---|---|---|
//! | `leader`, `reads`, `resend` | requests become ops, reads get their proof, losses are repaired | 4.1 |
//! | `lease`, `repeats` | reads without a round, and by the kernel | |
//! | `tails` | reads at a follower | |
//! | `parts` | commands and results that come in parts | |
//! | `reach` | no batch longer than what reaches all members in one datagram | |
//! | `capacity` | no write that makes the state larger than a member can hold | |
//! | `reclaim` | expired state is freed without client traffic | |
//! | `clocks` | the time of the group, whichever clock is wrong | |
//! | `follower` | takes what the leader ordered, asks for what is missing | 4.1 |
//! | `messages` | what other members say, handed on | |
//! | `apply` | committed ops become state and replies | 4.1 |
//! | `absence` | members that do not answer are named | |
//! | `suspicion`, `contact` | when a leader counts as gone, and when it finds itself alone | 4.2 |
//! | `handover` | a leader leaves without being missed | |
//! | `gate` | closing and opening the fast path | rules U1 to U6 |
//! | `view_change`, `install` | the next view and its log | 4.2 |
//! | `fetch`, `donor`, `pace`, `progress` | state transfer, both sides | 5.2 |
//! | `recovery` | after a loss of memory | 4.3 |
//! | `resume` | fewer than a quorum of logs are intact | |
//! | `durable` | mode `disk` | |
//! | `trail`, `compare` | members that are no longer alike notice it | |
//! | `electorate`, `votes`, `places` | who votes, where members are, and how that changes | |
//! | `formation`, `past` | who the members are, in which life, and whether they remember the last one | |
//!
//! This file holds what they share.

pub mod arena;
pub mod batcher;
pub mod client_table;
pub mod in_flight;
pub mod large;
pub mod log;
pub mod plant;
pub mod service;
pub mod snapshot;
pub mod stages;
pub mod status;
pub mod tally;

mod absence;
mod action;
mod apply;
mod capacity;
mod clocks;
mod compare;
mod config;
mod contact;
mod donor;
mod durable;
mod electorate;
mod fetch;
mod follower;
mod formation;
mod founding;
mod gate;
mod gifts;
mod handover;
mod host;
mod install;
mod leader;
mod lease;
mod loading;
mod messages;
mod news;
mod pace;
mod parts;
mod past;
mod places;
mod probe;
mod progress;
mod reach;
mod reads;
mod recent;
mod reclaim;
mod recovery;
mod repeats;
mod resend;
mod resume;
mod said;
mod settings;
mod start;
mod suspicion;
mod tails;
#[cfg(test)]
pub(crate) mod tests;
mod trail;
mod view_change;
mod votes;

pub use action::{Action, BatchFlaw, Fatal, GateRole, Warning};
pub use config::{CLIENT_SESSIONS_MAX, ReplicaConfig, ReplicaConfigError, WINDOW_OPS};
pub use electorate::{CHANGEABLE, Electorate, leader_of};
pub use news::{About, Departure, News};
pub use past::{Past, is_replacement};
pub use repeats::Asked;
pub(crate) use resume::Survey;
pub use resume::{LogReport, LogState};
pub use start::{Memory, StartError};
pub use votes::{Obstacle, VoteChange, Waits};

use crate::core::arena::Arena;
use crate::core::log::{Log, LogEntry};
use crate::core::plant::Plant;
use crate::core::service::Service;
use crate::core::status::{Counters, RoleName};
use crate::machine::{Maker, StateMachine};
use crate::wire::peer::PeerMessage;
use absence::Absence;
use action::Outbox;
use capacity::Capacity;
use clocks::Clocks;
use durable::Stored;
use electrode::types::{OpNumber, ReplicaId, View};
use follower::Follower;
use formation::Formation;
use founding::Foundings;
use gate::{Freezing, Intent};
use gifts::Donor;
use handover::Handover;
use leader::Leader;
use lease::Vow;
use past::Pasts;
use reach::Reach;
use recovery::Recovery;
use said::Said;
use stages::Stages;
use std::collections::BTreeMap;
use suspicion::Silence;
use view_change::ViewChange;

/// A deadline that never comes.
const NEVER: u64 = u64::MAX;

/// What a replica does in its view.
#[derive(Debug)]
enum Role {
    Forming(Silence),
    Leader(Box<Leader>),
    Follower(Follower),
    Freezing(Freezing),
    ViewChange(Box<ViewChange>),
    Recovering(Box<Recovery>),
    Stopped,
}

/// One member of the group.
#[derive(Debug)]
pub struct Replica<M> {
    config: ReplicaConfig,
    now: u64,
    /// Unix time, for what the leader stamps on its batches.
    wall_clock_ms: u64,
    view: View,
    /// Stored, not derived from the log (U4, B1).
    last_normal_view: View,
    role: Role,
    formation: Formation,
    pasts: Pasts,
    foundings: Foundings,
    log: Log,
    /// Last op that is committed and in the log.
    commit: OpNumber,
    applied: OpNumber,
    /// Local reads wait for this op. `None` from a restart until the replica joins a view.
    load_target: Option<OpNumber>,
    service: Service<M>,
    /// For the state of a snapshot.
    machines: Maker<M>,
    /// `disk`: last op of the log that is on disk.
    durable: OpNumber,
    stored: Stored,
    donor: Donor,
    /// This replica is about to be stopped.
    handover: Option<Handover>,
    capacity: Capacity,
    absence: Absence,
    validator: large::Validator,
    stages: Stages,
    reach: Reach,
    clocks: Clocks,
    /// Who knows that voters can change, and how many members its cluster.toml has.
    changeable: Said<u8>,
    /// Who votes, as others say.
    heard_electorate: Option<Electorate>,
    placing: places::Placing,
    vow: Vow,
    /// Nanoseconds that the others owe to this one.
    vows: Said<u64>,
    /// Who takes trains of Prepares (F12).
    trains: Said<()>,
    /// Since this op, at the latest, a leader was not as this replica.
    diverged: Option<OpNumber>,
    /// Snapshots in a row that could not be used.
    bad_snapshots: u32,
    /// When each member last found the leader silent.
    suspects: Vec<u64>,
    /// View changes since the last view that began.
    attempts: u32,
    /// No question for the start of a view before this.
    ask_view_at: u64,
    /// [`Plant::B4`]: last request accepted of each session.
    accepted: BTreeMap<u64, u64>,
    payloads: Arena,
    read_result: Vec<u8>,
    tell_progress_at: u64,
    outbox: Outbox,
    counters: Counters,
}

impl<M: StateMachine> Replica<M> {
    /// The next thing to do; `None` if there is nothing to do until the next input.
    ///
    /// Waiting requests become Prepares here, when all else is done: a driver that hands over a burst of
    /// requests before it asks gets them in one batch.
    pub fn next_action(&mut self) -> Option<Action> {
        if self.outbox.is_empty() {
            self.prepare_waiting();
            self.go_on_leaving();
            self.go_on_reading();
        }
        self.outbox.pop()
    }

    /// The next batch for storage, before its turn: nothing that comes before it is about the log.
    pub fn next_logged(&mut self) -> Option<LogEntry> {
        self.outbox.next_logged()
    }

    /// When [`Self::on_tick`] has something to do, if nothing else happens.
    pub fn next_deadline(&self) -> Option<u64> {
        let role = match &self.role {
            Role::Stopped => return None,
            Role::Freezing(_) => NEVER,
            Role::Forming(silence) => silence.deadline(),
            Role::Leader(leader) => leader.deadline(),
            Role::Follower(follower) => follower.deadline(&self.config),
            Role::ViewChange(change) => change.deadline(),
            Role::Recovering(recovery) => recovery.deadline(),
        };
        let deadline =
            role.min(self.formation.deadline()).min(self.donor.deadline()).min(self.places_deadline());
        (deadline != NEVER).then_some(deadline)
    }

    /// Tells the time of day, once before each burst of inputs. Nothing but the expiry of keys depends on it.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.wall_clock_ms = unix_ms;
    }

    /// Time passed. Calling it early or often does no harm.
    pub fn on_tick(&mut self, now: u64) {
        self.advance(now);
        if matches!(self.role, Role::Stopped) {
            return;
        }
        self.formation_tick();
        self.donor_tick();
        self.places_tick();
        self.look_for_the_absent();
        match self.role {
            Role::Forming(_) => self.suspicion_tick(),
            Role::Leader(_) => self.leader_tick(),
            Role::Follower(_) => self.follower_tick(),
            Role::ViewChange(_) => self.view_change_tick(),
            Role::Recovering(_) => self.recovery_tick(),
            Role::Freezing(_) | Role::Stopped => {}
        }
    }

    /// The current view.
    pub fn view(&self) -> View {
        self.view
    }

    /// Leader of the current view.
    pub fn leader(&self) -> ReplicaId {
        leader_of(self.view, self.config.members)
    }

    /// Whether this replica leads the current view with an open gate.
    pub fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether a leader serves the current view, as far as this replica knows.
    pub fn is_led(&self) -> bool {
        matches!(self.role, Role::Leader(_) | Role::Follower(_))
    }

    /// What it is doing.
    pub fn role(&self) -> RoleName {
        match self.role {
            Role::Forming(_) => RoleName::Forming,
            Role::Leader(_) => RoleName::Leader,
            Role::Follower(_) => RoleName::Follower,
            Role::Freezing(_) | Role::ViewChange(_) => RoleName::ViewChange,
            Role::Recovering(_) => RoleName::Recovering,
            Role::Stopped => RoleName::Stopped,
        }
    }

    /// Whether it hears enough of the others for the group to go on: as the leader a quorum, as a follower its leader.
    pub fn has_quorum(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.contact.is_heard(self.now, &self.config, self.electorate()),
            Role::Follower(follower) => !follower.silence.is_long(self.now, &self.config),
            _ => false,
        }
    }

    /// The replicated state.
    pub fn service(&self) -> &Service<M> {
        &self.service
    }

    /// Last op that is committed and held.
    pub fn commit(&self) -> OpNumber {
        self.commit
    }

    /// Last op applied: what the fast path may forget (F6).
    pub fn applied(&self) -> OpNumber {
        self.applied
    }

    /// The configuration.
    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Time never goes back, whatever the driver's clock does.
    fn advance(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    /// Whether a rule is broken on purpose.
    fn planted(&self, plant: Plant) -> bool {
        self.config.plants.has(plant)
    }

    /// The log, to look at.
    pub fn log(&self) -> &Log {
        &self.log
    }

    fn send_to_others(&mut self, message: &PeerMessage) {
        for to in self.config.others().iter() {
            self.outbox.send(to, message.clone());
        }
    }

    /// Keeps the log within its bound. Whoever misses what is forgotten gets a snapshot.
    fn shrink_log(&mut self) {
        let bytes_max = self.config.log_bytes_max;
        // What follows a snapshot that is being given away is kept, or a large one would be out of date before it
        // is there, again and again. But not at any price: as much as the snapshot itself takes.
        let kept = self.donor.keeps_after().unwrap_or(self.applied).min(self.applied);
        self.log.shrink_to(bytes_max, kept);
        let snapshot_bytes = self.donor.snapshot_bytes(self.service.state_bytes());
        let bytes_max = bytes_max.saturating_add(bytes_max.max(snapshot_bytes));
        // On a machine that is fully loaded the log outgrows a snapshot, which is written with the CPU that is left. What its reader
        // still lacks may take the room of a whole state.
        let lacked = self.fetchers().map(|(member, holds)| holds.max(self.acked_by(member))).min();
        self.log.shrink_to(bytes_max, lacked.unwrap_or(self.applied).min(self.applied));
        let room = self.state_bytes_max().filter(|_| lacked.is_some()).unwrap_or(0);
        self.log.shrink_to(bytes_max.max(usize::try_from(room).unwrap_or(usize::MAX)), self.applied);
    }

    /// Ends this replica. The gate is the driver's to freeze: it stops the process.
    fn stop(&mut self, reason: Fatal) {
        self.role = Role::Stopped;
        self.outbox.push(Action::Fatal(reason));
    }
}

/// The result if it takes at most `bytes_max`, else an empty one.
fn fitting(result: &[u8], bytes_max: usize) -> &[u8] {
    if result.len() <= bytes_max { result } else { &[] }
}
