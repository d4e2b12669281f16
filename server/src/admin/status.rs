//! The `client status` command: prints each replica's status, and can wait until it is safe to stop one.

mod group_faults;

use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::progress::CatchUpDisplay;
use super::{AdminError, client_key, system_error};
use crate::exit::{EXIT_DONE, EXIT_FAILED};
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::internal::client::{
    AckMode, AckStatus, GroupStatus, NodeStatus, RESPONSE_TIMEOUT, voters,
};
use electrode_replica::internal::core::Status;
use electrode_replica::internal::node::StopCheck;
use electrode_replica::{Member, RoleName};

const DEFAULT_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often addresses are refreshed during a wait, because a member may restart at another address.
const REDISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// A follower is reported as lagging once it is this many ops behind. Replicas respond at different times, so
/// a smaller difference under load is noise.
const LAG_REPORT_OPS: u64 = 50_000;

/// The condition that `client status` waits for.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum WaitCondition {
    /// Any one replica can be stopped: the others are up to date and the group stays available.
    Safe,
}

/// Prints the status of the group. The exit code is 1 if the `wait` condition was not met or, without one, if
/// a voter does not respond.
///
/// `locate` discovers the members' current addresses and returns a client for them.
pub(super) fn status(
    mut locate: impl FnMut() -> Result<(electrode_replica::Group, Vec<Member>, Client), AdminError>,
    json: bool,
    wait: Option<WaitCondition>,
    timeout: Option<Duration>,
) -> Result<u8, AdminError> {
    let (deadline, mut check) =
        (Instant::now() + timeout.unwrap_or(DEFAULT_WAIT_TIMEOUT), StopCheck::default());
    let mut display = None;
    let (config, members, statuses, (acks, volume_faults, groups), blocker) = loop {
        let (config, members, mut client) = locate()?;
        if wait.is_some() && display.is_none() {
            display = Some(CatchUpDisplay::start(Group::with_key_of(&config)?));
        }
        let client = client.status_client().map_err(system_error("query the status"))?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let result = match wait {
            None => client.statuses(timeout.unwrap_or(RESPONSE_TIMEOUT)).map(|statuses| (statuses, None)),
            Some(WaitCondition::Safe) => check.wait(&client, None, remaining.min(REDISCOVERY_INTERVAL)),
        };
        let (statuses, blocker) = result.map_err(system_error("query the status"))?;
        if blocker.is_none() || Instant::now() >= deadline {
            // A member that started during the wait has not reported its version yet.
            let is_stale = wait.is_some()
                && blocker.is_none()
                && statuses
                    .iter()
                    .zip(&members)
                    .any(|(status, member)| status.is_some() && member.protocol_version.is_none());
            let fresh = is_stale.then(&mut locate).and_then(Result::ok).map(|(_, fresh, _)| fresh);
            let members = fresh.filter(|fresh| fresh.len() == members.len()).unwrap_or(members);
            let details = (client.last_acks(), client.last_volume_faults(), client.last_group_statuses());
            break (config, members, statuses, details, blocker);
        }
    };
    drop(display);
    if json {
        let versioned = statuses.iter().enumerate().map(|(id, status)| {
            Some(MemberStatus {
                status: status.as_ref()?,
                acks: acks[id],
                volume: volume_faults[id].as_deref(),
                group: &groups[id],
                protocol_version: members.get(id).and_then(|member| member.protocol_version),
            })
        });
        println!(
            "{}",
            serde_json::to_string(&versioned.collect::<Vec<_>>()).expect("numbers and strings serialise")
        );
    } else {
        print(&statuses, &acks, &volume_faults, &groups, &config, &members);
    }
    if let Some(blocker) = &blocker {
        eprintln!("error: it is not safe to stop a replica now: {blocker}");
    }
    if statuses.iter().all(Option::is_none) {
        client_key::print_hint(&config);
    }
    // With `--wait`, the exit code depends only on the condition, even if a replica does not respond.
    let responds = |id: &usize| statuses.get(*id).is_some_and(Option::is_some);
    let succeeded = if wait.is_some() {
        blocker.is_none()
    } else {
        voters(&statuses, config.voters()).iter().all(responds)
    };
    Ok(if succeeded { EXIT_DONE } else { EXIT_FAILED })
}

#[derive(serde::Serialize)]
struct MemberStatus<'a> {
    #[serde(flatten)]
    status: &'a NodeStatus,
    #[serde(flatten)]
    acks: Option<AckStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volume: Option<&'a str>,
    #[serde(flatten)]
    group: &'a GroupStatus,
    protocol_version: Option<u8>,
}

fn print(
    statuses: &[Option<NodeStatus>],
    acks: &[Option<AckStatus>],
    volume_faults: &[Option<String>],
    groups: &[GroupStatus],
    config: &electrode_replica::Group,
    members: &[Member],
) {
    let client_keys = client_key::load(config);
    for (id, status) in statuses.iter().enumerate() {
        let address = config.display_address(id);
        let Some(NodeStatus { replica, node }) = status else {
            let is_removed = members.get(id).is_some_and(|member| member.removed);
            println!("replica {id} {address}: {}", if is_removed { "removed" } else { "does not respond" });
            continue;
        };
        println!(
            "replica {id} {address}: {:?}{} in view {}{}{}, last op {}, committed {}, applied {}, {} keys in {}, digest {}, backend {} \
             {}{}{}{}{}{}",
            replica.role,
            if replica.is_learner { " (learner)" } else { "" },
            replica.view,
            if node.cut_off && replica.role == RoleName::Follower {
                ", no contact with a leader"
            } else {
                ""
            },
            replica.transfer.map_or_else(String::new, |transfer| {
                format!(", state transfer at {} of {} MiB", transfer.bytes >> 20, transfer.of_bytes >> 20)
            }),
            replica.last_op,
            replica.commit,
            replica.applied,
            replica.keys,
            format_memory(replica),
            replica.digest,
            node.backend,
            node.hook,
            node.keys.as_ref().map_or_else(String::new, |keys| {
                format!(
                    ", authenticated: {keys}{}",
                    client_key::encryption_suffix(keys, client_keys.as_ref())
                )
            }),
            node.bypassed.as_ref().map_or_else(String::new, |why| format!(", fast path bypassed: {why}")),
            members
                .get(id)
                .and_then(|member| member.protocol_version)
                .map_or_else(String::new, |version| format!(", protocol version {version}")),
            acks[id].map_or_else(String::new, format_acks),
            volume_faults[id].as_ref().map_or_else(String::new, |fault| format!(", {fault}")),
        );
    }
    // The summary goes to stderr, because scripts expect one line per replica on stdout.
    let removed = members.iter().filter(|member| member.removed).count();
    let faults = volume_faults.iter().enumerate();
    let faults: String =
        faults.filter_map(|(id, fault)| Some(format!("; replica {id}: {}", fault.as_ref()?))).collect();
    let voters = voters(statuses, config.voters());
    let group_faults: String =
        group_faults::describe(statuses, groups, &voters).iter().map(|fault| format!("; {fault}")).collect();
    eprintln!("{}{group_faults}{faults}", summarize(statuses, &voters, removed));
}

/// Summarises the state of the whole group in one line.
///
/// A replica sets `cut_off` when it has no contact with a leader, and `black_holes` when it has detected path MTU black holes.
fn summarize(statuses: &[Option<NodeStatus>], voters: &[usize], removed: usize) -> String {
    let responses = || statuses.iter().flatten();
    let is_active = |status: &&NodeStatus| {
        matches!(status.replica.role, RoleName::Leader | RoleName::Follower) && !status.node.cut_off
    };
    // If the leader is unreachable from here, learn who it is from the status of a follower.
    let is_unreachable = |id: usize| statuses.get(id).is_none_or(Option::is_none);
    let candidates = responses().filter(is_active).map(|status| &status.replica);
    let candidates = candidates
        .filter(|replica| replica.role == RoleName::Leader || is_unreachable(replica.leader.index()));
    let leader = candidates.max_by_key(|replica| (replica.view, replica.role == RoleName::Leader));
    let in_leader_view = |status: &&NodeStatus| {
        is_active(status) && Some(status.replica.view) == leader.map(|leader| leader.view)
    };
    let count_active = |votes: bool| {
        let ids = (0..statuses.len()).filter(|id| voters.contains(id) == votes);
        ids.filter_map(|id| statuses[id].as_ref()).filter(in_leader_view).count()
    };
    let (active, size) = (count_active(true), voters.len());
    let unreachable = voters.iter().filter(|id| is_unreachable(**id)).count();
    let serving = match leader {
        None => "not serving: there is no leader".to_owned(),
        Some(replica) if replica.role != RoleName::Leader => {
            format!("led by replica {}, which is unreachable from here", replica.leader)
        }
        Some(_) if active > size / 2 => "serving".to_owned(),
        Some(replica) if active + unreachable > size / 2 => {
            format!("led by replica {}; its quorum cannot be confirmed from here", replica.id)
        }
        Some(_) => "not serving: the leader has too few followers".to_owned(),
    };
    let fast_path: Vec<String> = responses()
        .filter(|status| status.node.has_programs() && status.node.bypassed.is_none())
        .map(|status| status.replica.id.index().to_string())
        .collect();
    let fast_path = match fast_path.len() {
        0 => "no fast path".to_owned(),
        count if count + removed >= statuses.len() => "fast path on all".to_owned(),
        _ => format!("fast path only on {}", fast_path.join(", ")),
    };
    let learners = match (0..statuses.len()).filter(|id| !voters.contains(id)).count().saturating_sub(removed)
    {
        0 => String::new(),
        count => format!(", {} of {count} learners", count_active(false)),
    };
    let unknown: Vec<String> =
        voters.iter().filter(|id| **id >= statuses.len()).map(usize::to_string).collect();
    let unknown = match &unknown[..] {
        [] => String::new(),
        ids => format!("; the local cluster.toml lacks replica {}, which is a voter", ids.join(", ")),
    };
    let mtu_warning =
        responses().find(|status| !status.node.black_holes.is_empty()).map_or_else(String::new, |status| {
            format!("; large packets are being lost (path MTU), see the log of replica {}", status.replica.id)
        });
    let commit = responses().filter(in_leader_view).map(|status| status.replica.commit.0).max().unwrap_or(0);
    let lag = |status: &NodeStatus| commit.saturating_sub(status.replica.last_op.0);
    let behind: String = responses()
        .filter(|status| in_leader_view(status) && lag(status) >= LAG_REPORT_OPS)
        .map(|status| format!("; replica {} lags by {} ops", status.replica.id.index(), lag(status)))
        .collect();
    format!("{active} of {size}{learners}, {serving}, {fast_path}{behind}{unknown}{mtu_warning}")
}

fn format_acks(status: AckStatus) -> String {
    let mode = if status.acks == AckMode::AfterSync { "after sync" } else { "early" };
    match status.unsynced_ms {
        0 => format!(", acknowledges {mode}"),
        ms => format!(", acknowledges {mode}, oldest unsynced write {ms} ms ago"),
    }
}

/// Formats the size of the state and its limit.
fn format_memory(replica: &Status) -> String {
    let used = replica.state_bytes >> 20;
    match replica.state_bytes_max {
        Some(max) => format!("{used} of {} MiB", max >> 20),
        None => format!("{used} MiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds three statuses in view 4. Each entry gives a replica's role and whether it has lost contact
    /// with its leader. `None` is a replica that does not respond.
    pub(super) fn statuses(group: [Option<(RoleName, bool)>; 3]) -> Vec<Option<NodeStatus>> {
        let to_status = |(id, (role, cut_off)): (usize, (RoleName, bool))| {
            let json = serde_json::json!({
                "id": id, "view": 4, "last_normal_view": 4, "role": role, "leader": 1, "last_op": 90, "commit": 90,
                "applied": 90, "digest": "00000000000000000000000000000000", "log_first_op": 1, "log_bytes": 0, "keys": 0,
                "client_sessions": 0, "counters": {}, "node": { "cut_off": cut_off },
            });
            serde_json::from_value(json).unwrap()
        };
        group.into_iter().enumerate().map(|(id, state)| Some(to_status((id, state?)))).collect()
    }

    #[test]
    fn summary_names_lagging_follower() {
        use RoleName::{Follower, Leader};
        let mut group = statuses([Follower, Leader, Follower].map(|role| Some((role, false))));
        for (status, last_op) in group.iter_mut().flatten().zip([59_000, 60_090, 90]) {
            (status.replica.last_op.0, status.replica.commit.0) = (last_op, last_op);
        }
        assert_eq!(
            summarize(&group, &[0, 1, 2], 0),
            "3 of 3, serving, no fast path; replica 2 lags by 60000 ops"
        );
        group[1] = None;
        assert!(summarize(&group, &[0, 1, 2], 0).ends_with("; replica 2 lags by 58910 ops"));
    }

    #[test]
    fn summary_reports_outage_only_when_certain() {
        use RoleName::{Follower, Leader, ViewChange};
        let [leader, follower, isolated] = [(Leader, false), (Follower, false), (Follower, true)].map(Some);
        let view_changing = Some((ViewChange, true));
        for (group, prefix) in [
            ([follower, leader, follower], "3 of 3, serving, "),
            ([None, leader, follower], "2 of 3, serving, "),
            ([follower, None, follower], "2 of 3, led by replica 1, which is unreachable from here, "),
            ([None, leader, None], "1 of 3, led by replica 1; its quorum cannot be confirmed from here, "),
            ([isolated, leader, isolated], "1 of 3, not serving: the leader has too few followers, "),
            ([view_changing, None, isolated], "0 of 3, not serving: there is no leader, "),
            ([follower, view_changing, follower], "0 of 3, not serving: there is no leader, "),
        ] {
            let summary = summarize(&statuses(group), &[0, 1, 2], 0);
            assert!(summary.starts_with(prefix), "{summary}");
        }
    }
}
