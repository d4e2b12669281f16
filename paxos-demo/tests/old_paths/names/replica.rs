//! `paxos_demo::replica`.

use std::error;
use std::fmt::Debug;
use std::hash::Hash;
use std::net::SocketAddr;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use paxos_demo::batcher::Batching;
use paxos_demo::log::{Log, LogEntry, NotContiguous};
use paxos_demo::message::{ClientRequest, Have, MessageError, Part};
use paxos_demo::peer::{PeerMessage, Refusal};
use paxos_demo::plant::Plants;
use paxos_demo::replica::{
    self, Action, BatchFlaw, Fatal, GateRole, Memory, Replica, ReplicaConfig, ReplicaConfigError, StartError,
    Warning,
};
use paxos_demo::snapshot::{Snapshot, SnapshotError};
use paxos_demo::status::Status;

pub fn names() {
    let _ = |first: OpNumber, last: OpNumber, commit: OpNumber, payload: Bytes| Action::Prepare {
        first,
        last,
        commit,
        payload,
    };
    let _ = |first: OpNumber, last: OpNumber, commit: OpNumber, payload: Bytes, targets: ReplicaSet| {
        Action::Resend { first, last, commit, payload, targets }
    };
    let _ = |commit: OpNumber| Action::CommitNotice { commit };
    let _ = |to: ReplicaId, message: PeerMessage| Action::Send { to, message };
    let _ = |to: SocketAddr, bytes: Bytes| Action::Reply { to, bytes };
    let _ = |role: GateRole, view: View, leader: ReplicaId, last_op: OpNumber, commit: OpNumber| {
        Action::OpenGate { role, view, leader, last_op, commit }
    };
    let _ = |peer: ReplicaId, born: u32| Action::SaveMember { peer, born };
    let _ = |view: View, last_normal_view: View| Action::SaveState { view, last_normal_view };
    let _: fn(LogEntry) -> Action = Action::LogAppend;
    let _ = |view: View, keep: OpNumber, snapshot: Option<(OpNumber, Bytes)>, entries: Vec<LogEntry>| {
        Action::InstallLog { view, keep, snapshot, entries }
    };
    let _ = |op: OpNumber, bytes: Bytes| Action::StoreSnapshot { op, bytes };
    let _ = |op: OpNumber| Action::Acknowledge { op };
    let _: fn(Box<Snapshot>) -> Action = Action::EncodeSnapshot;
    let _ = |peer: ReplicaId, incarnation: u32| Action::ExpectIncarnation { peer, incarnation };
    let _: fn(Warning) -> Action = Action::Warn;
    let _: fn(Fatal) -> Action = Action::Fatal;
    let _ = |it: Action| match it {
        Action::Prepare { .. }
        | Action::Resend { .. }
        | Action::CommitNotice { .. }
        | Action::Send { .. }
        | Action::Reply { .. }
        | Action::OpenGate { .. }
        | Action::Freeze
        | Action::SaveMember { .. }
        | Action::SaveState { .. }
        | Action::LogAppend(..)
        | Action::InstallLog { .. }
        | Action::StoreSnapshot { .. }
        | Action::Acknowledge { .. }
        | Action::EncodeSnapshot(..)
        | Action::ExpectIncarnation { .. }
        | Action::Warn(..)
        | Action::Fatal(..) => {}
        _ => {}
    };
    implements!(Action: Send + Sync + Clone + Debug + PartialEq);

    let _: fn(MessageError) -> BatchFlaw = BatchFlaw::Entry;
    let _ = |it: BatchFlaw| match it {
        BatchFlaw::Entry(..) | BatchFlaw::Count => {}
        _ => {}
    };
    implements!(BatchFlaw: Send + Sync + Clone + Eq + error::Error + From<MessageError>);

    let _ = |by: ReplicaId, reason: Refusal| Fatal::TurnedAway { by, reason };
    let _ = |view: View, first: OpNumber, last: OpNumber, flaw: BatchFlaw| Fatal::MalformedBatch {
        view,
        first,
        last,
        flaw,
    };
    let _ = |lost: usize, members: usize| Fatal::StateLost { lost, members };
    let _ = |reason: String| Fatal::Snapshot { reason };
    let _: fn(NotContiguous) -> Fatal = Fatal::OutOfOrder;
    let _ = |it: Fatal| match it {
        Fatal::TurnedAway { .. }
        | Fatal::MalformedBatch { .. }
        | Fatal::StateLost { .. }
        | Fatal::Snapshot { .. }
        | Fatal::OutOfOrder(..) => {}
        _ => {}
    };
    implements!(Fatal: Send + Sync + Clone + Eq + error::Error + From<NotContiguous>);

    let _ = |it: GateRole| match it {
        GateRole::Lead | GateRole::Follow => {}
        _ => {}
    };
    implements!(GateRole: Send + Sync + Copy + Debug + Eq + Hash);

    let _ = |peer: ReplicaId, theirs: u64, ours: u64| Warning::PeerConfigMismatch { peer, theirs, ours };
    let _ = |peer: ReplicaId, known: u32, now: u32| Warning::PeerRestarted { peer, known, now };
    let _ = |by: ReplicaId, reason: Refusal| Warning::TurnedAway { by, reason };
    let _ = |it: Warning| match it {
        Warning::PeerConfigMismatch { .. } | Warning::PeerRestarted { .. } | Warning::TurnedAway { .. } => {}
        _ => {}
    };
    implements!(Warning: Send + Sync + Copy + Eq + Hash + error::Error);

    let _: usize = replica::CLIENT_SESSIONS_MAX;

    let _ = |me: ReplicaId,
             members: usize,
             incarnation: u32,
             born: u32,
             met: Vec<u32>,
             config_hash: u64,
             payload_bytes_max: usize,
             window_ops: u64,
             batching: Batching,
             pipeline_batches: usize,
             client_sessions_max: usize,
             log_bytes_max: usize,
             commit_notice_delay_ns: u64,
             heartbeat_ns: u64,
             resend_ns: u64,
             resend_max_ns: u64,
             resend_batches: usize,
             probe_batches: usize,
             repair_ops: u64,
             repair_retry_ns: u64,
             repair_quiet_ns: u64,
             hello_ns: u64,
             hello_max_ns: u64,
             leader_timeout_ns: u64,
             step_down_ns: u64,
             view_change_timeout_ns: u64,
             formation_timeout_ns: u64,
             recover_at_ns: u64,
             lost_after_ns: u64,
             durable: bool,
             snapshot_bytes: u64,
             plants: Plants,
             formation_wait_ns: u64| ReplicaConfig {
        past: Default::default(),
        begins_with_all: true,
        save_again_ns: 0,
        vow_ns: 0,
        jumbo_bytes_max: 0,
        kernel_answers: false,
        takes_trains: false,
        follower_reads: false,
        vow_ns_max: 0,
        clock_step_ns: 0,
        observers: 0,
        me,
        members,
        incarnation,
        born,
        met,
        config_hash,
        payload_bytes_max,
        window_ops,
        batching,
        pipeline_batches,
        client_sessions_max,
        log_bytes_max,
        commit_notice_delay_ns,
        heartbeat_ns,
        resend_ns,
        resend_max_ns,
        resend_batches,
        probe_batches,
        repair_ops,
        repair_retry_ns,
        repair_quiet_ns,
        hello_ns,
        hello_max_ns,
        leader_timeout_ns,
        step_down_ns,
        view_change_timeout_ns,
        formation_timeout_ns,
        recover_at_ns,
        lost_after_ns,
        durable,
        snapshot_bytes,
        plants,
        formation_wait_ns,
    };
    let _: fn(ReplicaId, usize, u32, u64) -> ReplicaConfig = ReplicaConfig::new;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::quorum;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::recovery_quorum;
    let _: fn(&ReplicaConfig) -> u64 = ReplicaConfig::suspect_ns;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::chunk_bytes;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::batch_bytes_max;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::part_bytes_max;
    let _: fn(&ReplicaConfig) -> usize = ReplicaConfig::command_bytes_max;
    let _: fn(&ReplicaConfig) -> Result<(), ReplicaConfigError> = ReplicaConfig::validate;
    implements!(ReplicaConfig: Send + Sync + Clone + Debug);

    let _: fn(usize) -> ReplicaConfigError = ReplicaConfigError::Members;
    let _ = |me: ReplicaId, members: usize| ReplicaConfigError::Me { me, members };
    let _ = |name: &'static str, value: u64, min: u64| ReplicaConfigError::TooSmall { name, value, min };
    let _ = |it: ReplicaConfigError| match it {
        ReplicaConfigError::Members(..)
        | ReplicaConfigError::Me { .. }
        | ReplicaConfigError::TooSmall { .. } => {}
        _ => {}
    };
    implements!(ReplicaConfigError: Send + Sync + Clone + Eq + error::Error);

    let _: u64 = replica::WINDOW_OPS;

    let _ = |view: View, last_normal_view: View| Memory::View { view, last_normal_view };
    let _ = |view: View, last_normal_view: View, snapshot: Option<(OpNumber, Bytes)>, log: Vec<LogEntry>| {
        Memory::Log { view, last_normal_view, snapshot, log }
    };
    let _ = |it: Memory| match it {
        Memory::Nothing | Memory::View { .. } | Memory::Log { .. } => {}
        _ => {}
    };
    implements!(Memory: Send + Sync + Clone + Debug + Eq);

    let _: fn(ReplicaConfigError) -> StartError = StartError::Config;
    let _: fn(SnapshotError) -> StartError = StartError::Snapshot;
    let _: fn(NotContiguous) -> StartError = StartError::Log;
    let _: fn(OpNumber) -> StartError = StartError::Misnamed;
    let _ = |it: StartError| match it {
        StartError::Config(..)
        | StartError::Snapshot(..)
        | StartError::Log(..)
        | StartError::Misnamed(..) => {}
        _ => {}
    };
    implements!(StartError: Send + Sync + Clone + Eq + error::Error + From<ReplicaConfigError> + From<SnapshotError> + From<NotContiguous>);

    let _: fn(&mut Replica, u64, OpNumber, Bytes) = Replica::on_snapshot;
    let _: fn(&mut Replica, u64, OpNumber) = Replica::on_durable;
    let _: fn(&Replica) -> bool = Replica::is_storing;
    let _: fn(&mut Replica, u64, View, OpNumber, OpNumber, OpNumber, &[u8]) = Replica::on_logged;
    let _: fn(&mut Replica, View, OpNumber) = Replica::on_commit;
    let _: fn(&mut Replica, u64, OpNumber, OpNumber) = Replica::on_gap;
    let _: fn(&mut Replica, u64, u64) = Replica::on_frozen;
    let _: fn(&mut Replica, u64, SocketAddr, Part<'_>) = Replica::on_part;
    let _: fn(&mut Replica, u64, SocketAddr, Have) = Replica::on_have;
    let _: fn(&mut Replica, u64, SocketAddr, ClientRequest<'_>) = Replica::on_request;
    let _: fn(&mut Replica, u64, OpNumber) = Replica::on_quorum;
    let _: fn(&mut Replica, ReplicaId, OpNumber) = Replica::on_acked;
    let _: fn(&mut Replica, OpNumber, ReplicaSet) = Replica::on_missed;
    let _: fn(u64, ReplicaConfig) -> Result<Replica, StartError> = Replica::new;
    let _: fn(u64, ReplicaConfig, Memory) -> Result<Replica, StartError> = Replica::start;
    let _: fn(&mut Replica, u64) = Replica::on_leader_heard;
    let _: fn(&mut Replica, u64, View) = Replica::on_newer_view;
    let _: fn(&mut Replica) -> Option<Action> = Replica::next_action;
    let _: fn(&Replica) -> Option<u64> = Replica::next_deadline;
    let _: fn(&mut Replica, u64) = Replica::set_wall_clock;
    let _: fn(&mut Replica, u64) = Replica::on_tick;
    let _: fn(&mut Replica, u64, ReplicaId, u32) = Replica::on_member_heard;
    let _: fn(&mut Replica, u64, ReplicaId, u32, PeerMessage) = Replica::on_old_message;
    let _: fn(&mut Replica, u64, ReplicaId, u32, PeerMessage) = Replica::on_peer_message;
    let _: fn(&Replica) -> View = Replica::view;
    let _: fn(&Replica) -> ReplicaId = Replica::leader;
    let _: fn(&Replica) -> bool = Replica::is_leading;
    let _: fn(&Replica) -> OpNumber = Replica::commit;
    let _: fn(&Replica) -> OpNumber = Replica::applied;
    let _: fn(&Replica) -> &ReplicaConfig = Replica::config;
    let _: fn(&Replica) -> Status = Replica::status;
    let _: fn(&Replica) -> &Log = Replica::log;
    implements!(Replica: Send + Sync + Debug);

    let _: fn(View, usize) -> ReplicaId = replica::leader_of;
}
