//! How a life begins.

use super::{
    Absence, Action, Capacity, Clocks, Formation, Foundings, GateRole, NEVER, News, Recovery, Replica,
    ReplicaConfig, ReplicaConfigError, Role, Silence, Stored,
};
use crate::core::arena::Arena;
use crate::core::lease::Vow;
use crate::core::log::{Log, LogEntry, NotContiguous};
use crate::core::past::Pasts;
use crate::core::plant::Plant;
use crate::core::reach::Reach;
use crate::core::said::Said;
use crate::core::service::Service;
use crate::core::snapshot::SnapshotError;
use crate::core::status::Counters;
use crate::machine::{Maker, StateMachine};
use bytes::Bytes;
use electrode::types::{OpNumber, View};
use std::collections::BTreeMap;
use thiserror::Error;

/// What a replica remembers of its earlier lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Memory {
    /// There is none, or no life of it opened its gate or voted: an empty log in view 0.
    Nothing,
    /// The view (D3), but not the log: mode `memory`. The replica recovers (D4).
    View {
        /// Last view that it promised anything in.
        view: View,
        /// Last view in which it was in normal operation (U4).
        last_normal_view: View,
    },
    /// Everything that it ever acknowledged: mode `disk`.
    Log {
        /// Last view that it promised anything in.
        view: View,
        /// Last view in which it was in normal operation (U4).
        last_normal_view: View,
        /// Stands for everything up to its op.
        snapshot: Option<(OpNumber, Bytes)>,
        /// What follows.
        log: Vec<LogEntry>,
    },
}

/// Why a replica cannot begin.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StartError {
    /// Its configuration.
    #[error(transparent)]
    Config(#[from] ReplicaConfigError),
    /// Its stored snapshot.
    #[error("the stored snapshot cannot be used: {0}")]
    Snapshot(#[from] SnapshotError),
    /// Its stored log.
    #[error("the stored log has a gap: {0}")]
    Log(#[from] NotContiguous),
    /// The snapshot is not the one that it is said to be.
    #[error("the stored snapshot ends at op {0}, which does not match its file name")]
    Misnamed(OpNumber),
}

impl<M: StateMachine + Default> Replica<M> {
    /// A replica in its first life.
    pub fn new(now: u64, config: ReplicaConfig) -> Result<Self, StartError> {
        Self::start(now, config, Memory::Nothing)
    }

    /// A replica with what it remembers.
    pub fn start(now: u64, config: ReplicaConfig, memory: Memory) -> Result<Self, StartError> {
        Self::start_with(now, config, memory, Maker::default())
    }
}

impl<M: StateMachine> Replica<M> {
    /// A replica of `machines`, with what it remembers.
    pub fn start_with(
        now: u64,
        config: ReplicaConfig,
        memory: Memory,
        machines: Maker<M>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let memory = if config.plants.has(Plant::A17) { Memory::Nothing } else { memory };
        let mut replica = Self {
            now,
            wall_clock_ms: 0,
            view: View(0),
            last_normal_view: View(0),
            role: Role::Forming(Silence::new(now, config.formation_timeout_ns)),
            formation: Formation::new(now, &config),
            pasts: Pasts::new(config.past.clone(), config.everybody()),
            foundings: Foundings::new(config.everybody()),
            log: Log::default(),
            commit: OpNumber(0),
            applied: OpNumber(0),
            load_target: (memory == Memory::Nothing).then_some(OpNumber(0)),
            service: Service::of(machines.make(), config.client_sessions_max),
            machines,
            durable: OpNumber(0),
            stored: Default::default(),
            donor: Default::default(),
            handover: None,
            capacity: Capacity::new(config.everybody()),
            absence: Absence::new(now, config.everybody()),
            validator: Default::default(),
            stages: Default::default(),
            tell_progress_at: 0,
            reach: Reach::new(config.everybody(), config.payload_bytes_max),
            clocks: Clocks::new(config.everybody()),
            changeable: Said::new(config.everybody()),
            heard_electorate: None,
            placing: Default::default(),
            vow: Vow::default(),
            vows: Said::new(config.everybody()),
            trains: Said::new(config.everybody()),
            diverged: None,
            bad_snapshots: 0,
            suspects: vec![NEVER; config.everybody()],
            attempts: 0,
            ask_view_at: 0,
            accepted: BTreeMap::new(),
            payloads: Arena::default(),
            read_result: Vec::new(),
            outbox: Default::default(),
            counters: Counters::default(),
            config,
        };
        if !replica.places().is_empty() && !replica.planted(Plant::P24) {
            replica.outbox.push(Action::FollowPlaces);
        }
        replica.remember(memory)?;
        replica.formation_tick();
        Ok(replica)
    }

    fn begin_recovery(&mut self) {
        self.outbox.push(Action::Say(News::Recovers { view: self.view }));
        self.role = Role::Recovering(Box::new(Recovery::new(self.now, &self.config)));
    }

    fn remember(&mut self, memory: Memory) -> Result<(), StartError> {
        let forgot = self.config.past.forgot() && !self.planted(Plant::P17);
        self.formation.begun = memory != Memory::Nothing || forgot;
        match memory {
            // D9: it has run before, and all that it kept is lost.
            Memory::Nothing if forgot => {
                self.inherit_vow();
                self.view = self.config.past.recovers_in(View(0));
                self.begin_recovery();
            }
            Memory::Nothing => {}
            Memory::View { view, last_normal_view } => {
                (self.view, self.last_normal_view) = (self.config.past.recovers_in(view), last_normal_view);
                self.inherit_vow();
                self.begin_recovery();
                if self.planted(Plant::P11) && self.leader() == self.config.me {
                    self.open_gate(GateRole::Lead);
                }
            }
            Memory::Log { view, last_normal_view, snapshot, log } => {
                (self.view, self.last_normal_view) = (self.config.past.recovers_in(view), last_normal_view);
                self.inherit_vow();
                if let Some((op, bytes)) = snapshot {
                    self.take_state(op, &bytes)?;
                }
                // Storage forgets whole files: some of what it still has may be in the snapshot.
                let first = self.log.last_op();
                for entry in log.into_iter().filter(|entry| entry.last > first) {
                    self.log.append(entry)?;
                }
                self.durable = self.log.last_op();
                // A replica that is started often must not let its log grow with each start.
                self.stored = Stored::of(self.log.payload_bytes());
                if self.config.past.forgot() {
                    self.begin_recovery();
                } else {
                    self.resume();
                }
            }
        }
        Ok(())
    }

    /// Mode `disk`: nothing that was acknowledged is missing, so this is as if the replica had been away. Its
    /// gate is closed and it does not know what has become of its view.
    fn resume(&mut self) {
        if self.leader() == self.config.me && self.planted(Plant::P11) {
            self.open_gate(GateRole::Lead);
        } else if self.leader() == self.config.me {
            // L11: never again in this view, whether it had begun or not.
            let view = self.next_view();
            self.start_view_change(view);
        } else {
            // In a view that had begun for it, it has no vote to give.
            let voted = self.last_normal_view < self.view;
            self.enter_view_change(voted);
        }
    }
}
