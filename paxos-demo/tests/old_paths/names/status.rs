//! `paxos_demo::status`.

use std::fmt::Debug;
use std::hash::Hash;

use electrode::types::{OpNumber, ReplicaId, View};
use serde::{Deserialize, Serialize};

use paxos_demo::digest::Digest;
use paxos_demo::status::{Counters, RoleName, Status};

pub fn names() {
    let _ = |it: RoleName| match it {
        RoleName::Forming
        | RoleName::ViewChange
        | RoleName::Recovering
        | RoleName::Leader
        | RoleName::Follower
        | RoleName::Stopped => {}
        _ => {}
    };
    implements!(RoleName: Send + Sync + Copy + Debug + Eq + Hash + Serialize + Deserialize<'static>);

    let _ = |it: Status| {
        let _: ReplicaId = it.id;
        let _: View = it.view;
        let _: View = it.last_normal_view;
        let _: RoleName = it.role;
        let _: ReplicaId = it.leader;
        let _: OpNumber = it.last_op;
        let _: OpNumber = it.commit;
        let _: OpNumber = it.applied;
        let _: Digest = it.digest;
        let _: OpNumber = it.log_first_op;
        let _: u64 = it.log_bytes;
        let _: u64 = it.keys;
        let _: u64 = it.client_sessions;
        let _: Counters = it.counters;
    };
    implements!(Status: Send + Sync + Clone + Debug + Eq + Serialize + Deserialize<'static>);

    let _ = |requests: u64,
             requests_accepted: u64,
             requests_cached: u64,
             requests_in_flight: u64,
             requests_stale: u64,
             requests_session_unknown: u64,
             requests_bad: u64,
             reads: u64,
             barriers: u64,
             requests_try_again: u64,
             requests_not_leader: u64,
             prepares: u64,
             resends: u64,
             repairs: u64,
             repairs_asked: u64,
             commit_notices: u64,
             batches_logged: u64,
             view_changes: u64,
             steps_down: u64,
             recoveries: u64,
             catch_ups: u64,
             snapshots_refused: u64,
             ops_applied: u64,
             ignored: u64| Counters {
        reads_by_lease: 0,
        reads_by_tails: 0,
        tail_questions: 0,
        requests,
        requests_accepted,
        requests_cached,
        requests_in_flight,
        requests_stale,
        requests_session_unknown,
        requests_bad,
        reads,
        barriers,
        requests_try_again,
        requests_not_leader,
        prepares,
        resends,
        repairs,
        repairs_asked,
        commit_notices,
        batches_logged,
        view_changes,
        steps_down,
        recoveries,
        catch_ups,
        snapshots_refused,
        ops_applied,
        ignored,
    };
    implements!(Counters: Send + Sync + Copy + Debug + Default + Eq + Serialize + Deserialize<'static>);
}
