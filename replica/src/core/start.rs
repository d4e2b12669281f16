//! How an incarnation starts, and how a new group forms.

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaSet, View};
use thiserror::Error;

use super::executor::Executor;
use super::identity::Exchange;
use super::log::{LogEntry, NotContiguous};
use super::normal::{Follower, Leader};
use super::peers::{Handshake, Peer};
use super::pipeline::Pipeline;
use super::plant::Plant;
use super::read::LeaseGrant;
use super::service::Service;
use super::snapshot::SnapshotError;
use super::transfer::Restorer;
use super::{
    Action, Context, Departure, NEVER, News, Peers, Replica, ReplicaConfig, ReplicaConfigError, Role, State,
    Warning,
};
use crate::machine::{Maker, StateMachine};
use crate::wire::compat;
use crate::wire::info::Version;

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

#[derive(Debug, Default)]
pub struct Formation {
    /// When the first leader stops waiting for more than a quorum.
    open_at: Option<u64>,
    /// The initial voters that were last reported as missing.
    reported: ReplicaSet,
}

impl Formation {
    pub fn deadline(&self) -> u64 {
        self.open_at.unwrap_or(NEVER)
    }
}

impl<M: StateMachine + Default> Replica<M> {
    /// Starts a replica without stored state.
    pub fn new(now: u64, config: ReplicaConfig) -> Result<Self, StartError> {
        Self::start(now, config, Memory::Nothing)
    }

    /// Starts a replica from its stored state.
    pub fn start(now: u64, config: ReplicaConfig, memory: Memory) -> Result<Self, StartError> {
        Self::start_with(now, config, memory, Maker::default())
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts a replica from its stored state, with a state machine from `machines`.
    pub fn start_with(
        now: u64,
        config: ReplicaConfig,
        memory: Memory,
        machines: Maker<M>,
    ) -> Result<Self, StartError> {
        Self::start_loaded(now, config, memory, machines, None)
    }

    /// Like [`Self::start_with`]. `loaded` is a state that the caller has decoded, and its last op: the stored snapshot or, with
    /// [`Memory::Nothing`], the backup from which a new group starts (D14).
    pub(crate) fn start_loaded(
        now: u64,
        config: ReplicaConfig,
        memory: Memory,
        machines: Maker<M>,
        loaded: Option<(Service<M>, OpNumber)>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let memory = if config.plants.has(Plant::A17) { Memory::Nothing } else { memory };
        let views = match memory {
            Memory::View { view, last_normal_view } | Memory::Log { view, last_normal_view, .. } => {
                Some((view, last_normal_view))
            }
            // A replacement has run before, but its directory is lost (D9).
            Memory::Nothing => {
                (config.past.forgot() && !config.plants.has(Plant::P17)).then(Default::default)
            }
        };
        let state = State::new(
            &config,
            views
                .map(|(view, normal)| (config.past.recovers_in(view).max(config.past.timeline.view), normal)),
        );
        let mut ctx = Context::new(now, config);
        let machine = machines.make();
        let restorer = Restorer::new(machines, &machine);
        let service = Service::of(machine, ctx.config.client_sessions_max);
        let mut replica = Self {
            peers: Peers::new(&ctx, views.is_none()),
            handshake: Handshake::new(&ctx, views.is_some()),
            exchange: Exchange::new(&mut ctx, views.is_some()),
            executor: Executor::new(&mut ctx, service),
            backlog: Default::default(),
            deferred: Default::default(),
            leader: Leader::new(&ctx, &state),
            follower: Follower::new(&ctx),
            pipeline: Pipeline::new(&ctx),
            formation: Default::default(),
            recovery: Default::default(),
            reads: Default::default(),
            sessions: Default::default(),
            membership: Default::default(),
            time: Default::default(),
            pre_vote: Default::default(),
            election: Default::default(),
            grant: Default::default(),
            donor: Default::default(),
            snapshot_trigger: Default::default(),
            quota: Default::default(),
            stages: Default::default(),

            fetch: None,
            intent: None,
            leadership_transfer: None,
            alarm: Default::default(),
            state_check: Default::default(),
            bad_snapshots: 0,
            restorer,
            state,
            ctx,
        };
        replica.pre_vote.restart(now, replica.ctx.config.formation_timeout_ns);
        if !replica.places().is_empty() && !replica.ctx.planted(Plant::P24) {
            replica.ctx.push(Action::FollowPlaces);
        }
        if let Some((service, op)) = loaded {
            replica.replace_service(op, service);
            replica.on_log_stored();
        }
        if views.is_some() {
            replica.restart(memory)?;
        }
        replica.handshake.tick(&mut replica.ctx, &replica.state, &replica.peers);
        replica.peers.follow_version(&mut replica.ctx, &mut replica.state);
        replica.identity_tick();
        replica.open_when_formed();
        Ok(replica)
    }

    fn restart(&mut self, memory: Memory) -> Result<(), StartError> {
        self.grant = LeaseGrant::inherited(&self.ctx, &self.state);
        let is_intact = matches!(memory, Memory::Log { .. }) && !self.state.past().forgot();
        if let Memory::Log { snapshot, log, .. } = memory {
            if let Some((op, bytes)) = snapshot {
                self.restore(op, &bytes)?;
            }
            // Storage deletes whole segments, so the log may overlap the snapshot.
            let covered = self.state.last_op();
            log.into_iter()
                .filter(|entry| entry.last > covered)
                .try_for_each(|entry| self.state.append(entry))?;
            self.on_log_stored();
        }
        if self.state.is_own_view() && self.ctx.planted(Plant::P11) {
            self.open_gate();
        } else if !is_intact {
            self.ctx.report(News::Recovers { view: self.state.view() });
            self.start_recovery(false);
        } else if self.state.is_own_view() {
            // It never leads this view again, whether the view had started or not (L11).
            self.start_view_change(self.state.next_view());
        } else {
            self.await_view(self.state.last_normal_view() < self.state.view());
        }
        Ok(())
    }

    pub(super) fn may_start_view(&self) -> bool {
        self.handshake.may_start(&self.ctx, &self.state, &self.peers)
    }

    /// In view 0, a follower opens its gate once it has admitted the leader. The leader needs all initial voters or, after a wait, a quorum.
    pub(super) fn open_when_formed(&mut self) {
        let open_at = self.formation.open_at.take();
        let is_open = if self.state.is_own_view() {
            self.state.is_view_unused()
        } else {
            !self.state.is_obsolete(self.state.view())
        };
        if self.state.role() != Role::Forming || !self.may_start_view() || !is_open {
            return;
        }
        let Self { ctx, state, .. } = self;
        let admitted =
            self.peers.matching(Peer::is_admitted).intersection(ReplicaSet::all(ctx.config.members));
        if state.is_own_view() && admitted.len() >= ctx.config.quorum() {
            self.formation.open_at = open_at.or(Some(ctx.now + ctx.config.formation_wait_ns));
        }
        let has_leader = !state.is_own_view() && admitted.contains(state.leader());
        if has_leader || admitted.len() == ctx.config.members || ctx.now >= self.formation.deadline() {
            if state.is_own_view() {
                state.record_start(ctx, Default::default());
            }
            self.open_gate();
            if self.state.is_leader() && self.state.last_op() > OpNumber(0) {
                // As after an election, the acks for a barrier show what each follower holds.
                self.pipeline.push_barrier(&mut self.ctx);
            }
        }
    }

    /// Moves a new group to version 2 if that is the newest that all members have. A leader of release 0.1.1 leaves it to its followers.
    pub(super) fn upgrade_new_group(&mut self) {
        if !self.state.is_normal() || !self.peers.take_initial_upgrade(&self.state) {
            return;
        }
        let leader = self.state.leader();
        if self.state.is_leader() {
            self.start_own_transfer();
        } else if !self.peers[leader].supports(Version::LATEST) {
            self.leave_for(compat::first_reconfigurable_view(leader), Departure::Upgrade);
        }
    }

    pub(super) fn report_unmet_founders(&mut self) {
        let members = self.peers.unmet_founders(&self.ctx);
        if std::mem::replace(&mut self.formation.reported, members) != members {
            self.ctx.warn(Warning::Missing { members });
        }
    }
}
