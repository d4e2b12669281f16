//! `client status`: what every replica says of itself, and when the next one may be stopped.

use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::commands::{CommandError, system};
use super::{EXIT_DONE, EXIT_FAILED, client_key};
use crate::store::client::Client;
use electrode_replica::client::membership::Member;
use electrode_replica::core::status::{RoleName, Status};
use electrode_replica::node::config::ClusterConfig;
use electrode_replica::node::process::NodeStatus;
use electrode_replica::node::safe_to_stop::StopCheck;
use electrode_replica::node::status_client::{ANSWER_TIMEOUT, voters};

/// How long a moment is waited for if nobody says.
const WAIT: Duration = Duration::from_secs(60);
/// Who is waited for may come back at another address.
const LOCATE_AGAIN: Duration = Duration::from_secs(2);

/// A follower that lacks so many committed ops is named. Replicas answer at different moments, so under load fewer mean nothing.
const FAR_OPS: u64 = 50_000;

/// What `client status` waits for.
#[derive(Copy, Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Moment {
    /// Any one replica can be stopped: the others are up to date and the group stays available.
    Safe,
}

/// Prints the group as it is; exit code 1: a replica with a vote is silent. Or as it is once the moment has come; exit code 1: it did not.
/// `locate` finds out where the members are now, and gives a client for them.
pub(super) fn status(
    mut locate: impl FnMut() -> Result<(ClusterConfig, Vec<Member>, Client), CommandError>,
    json: bool,
    wait: Option<Moment>,
    timeout: Option<Duration>,
) -> Result<u8, CommandError> {
    let (deadline, mut check) = (Instant::now() + timeout.unwrap_or(WAIT), StopCheck::default());
    let (config, members, statuses, obstacle) = loop {
        let (config, members, mut client) = locate()?;
        let left = deadline.saturating_duration_since(Instant::now());
        let look = match wait {
            None => client.statuses(timeout.unwrap_or(ANSWER_TIMEOUT)).map(|statuses| (statuses, None)),
            Some(Moment::Safe) => {
                client.status_client().and_then(|client| check.wait(&client, None, left.min(LOCATE_AGAIN)))
            }
        };
        let (statuses, obstacle) = look.map_err(system("query the status"))?;
        if obstacle.is_none() || Instant::now() >= deadline {
            // A member that started during the wait has not reported its version yet.
            let is_stale = wait.is_some()
                && obstacle.is_none()
                && statuses
                    .iter()
                    .zip(&members)
                    .any(|(status, member)| status.is_some() && member.protocol_version.is_none());
            let fresh = is_stale.then(&mut locate).and_then(Result::ok).map(|(_, fresh, _)| fresh);
            let members = fresh.filter(|fresh| fresh.len() == members.len()).unwrap_or(members);
            break (config, members, statuses, obstacle);
        }
    };
    if json {
        let versioned = statuses.iter().enumerate().map(|(id, status)| {
            Some(Versioned {
                status: status.as_ref()?,
                protocol_version: members.get(id).and_then(|member| member.protocol_version),
            })
        });
        println!(
            "{}",
            serde_json::to_string(&versioned.collect::<Vec<_>>()).expect("numbers and strings serialise")
        );
    } else {
        print(&statuses, &config, &members);
    }
    if let Some(obstacle) = &obstacle {
        eprintln!("error: it is not safe to stop a replica now: {obstacle}");
    }
    if statuses.iter().all(Option::is_none) {
        client_key::print_hint(&config);
    }
    // Whoever waits for a moment has it, also if a replica is silent.
    let answers = |id: &usize| statuses.get(*id).is_some_and(Option::is_some);
    let is_well = if wait.is_some() {
        obstacle.is_none()
    } else {
        voters(&statuses, config.voters()).iter().all(answers)
    };
    Ok(if is_well { EXIT_DONE } else { EXIT_FAILED })
}

#[derive(serde::Serialize)]
struct Versioned<'a> {
    #[serde(flatten)]
    status: &'a NodeStatus,
    protocol_version: Option<u8>,
}

fn print(statuses: &[Option<NodeStatus>], config: &ClusterConfig, members: &[Member]) {
    let client_keys = client_key::load(config);
    for (id, status) in statuses.iter().enumerate() {
        let address = config.place(id);
        let Some(NodeStatus { replica, node }) = status else {
            let is_removed = members.get(id).is_some_and(|member| member.removed);
            println!("replica {id} {address}: {}", if is_removed { "removed" } else { "does not respond" });
            continue;
        };
        println!(
            "replica {id} {address}: {:?}{} in view {}{}{}, last op {}, committed {}, applied {}, {} keys in {}, digest {}, backend {} \
             {}{}{}{}",
            replica.role,
            if replica.observes { " (learner)" } else { "" },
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
            memory(replica),
            replica.digest,
            node.backend,
            node.hook,
            node.keys.as_ref().map_or_else(String::new, |keys| {
                format!(", authenticated: {keys}{}", client_key::encryption(keys, client_keys.as_ref()))
            }),
            node.bypassed.as_ref().map_or_else(String::new, |why| format!(", fast path bypassed: {why}")),
            members
                .get(id)
                .and_then(|member| member.protocol_version)
                .map_or_else(String::new, |version| format!(", protocol version {version}")),
        );
    }
    // Apart from the lines, a replica each, which scripts read.
    let removed = members.iter().filter(|member| member.removed).count();
    eprintln!("{}", in_words(statuses, &voters(statuses, config.voters()), removed));
}

/// What holds of the group as a whole.
fn in_words(statuses: &[Option<NodeStatus>], voters: &[usize], removed: usize) -> String {
    let answers = || statuses.iter().flatten();
    let has_place = |status: &&NodeStatus| {
        matches!(status.replica.role, RoleName::Leader | RoleName::Follower) && !status.node.cut_off
    };
    // Whoever hears a leader knows of it, also if that one does not answer here.
    let is_silent = |id: usize| statuses.get(id).is_none_or(Option::is_none);
    let heard = answers().filter(has_place).map(|status| &status.replica);
    let heard = heard.filter(|replica| replica.role == RoleName::Leader || is_silent(replica.leader.index()));
    let leader = heard.max_by_key(|replica| (replica.view, replica.role == RoleName::Leader));
    let is_with = |status: &&NodeStatus| {
        has_place(status) && Some(status.replica.view) == leader.map(|leader| leader.view)
    };
    let with = |votes: bool| {
        let some = (0..statuses.len()).filter(|id| voters.contains(id) == votes);
        some.filter_map(|id| statuses[id].as_ref()).filter(is_with).count()
    };
    let (place, size) = (with(true), voters.len());
    let silent = voters.iter().filter(|id| is_silent(**id)).count();
    let serving = match leader {
        None => "not serving: there is no leader".to_owned(),
        Some(replica) if replica.role != RoleName::Leader => {
            format!("led by replica {}, which is unreachable from here", replica.leader)
        }
        Some(_) if place > size / 2 => "serving".to_owned(),
        Some(replica) if place + silent > size / 2 => {
            format!("led by replica {}; its quorum cannot be confirmed from here", replica.id)
        }
        Some(_) => "not serving: the leader has too few followers".to_owned(),
    };
    let fast: Vec<String> = answers()
        .filter(|status| status.node.has_programs() && status.node.bypassed.is_none())
        .map(|status| status.replica.id.index().to_string())
        .collect();
    let fast = match fast.len() {
        0 => "no fast path".to_owned(),
        all if all + removed >= statuses.len() => "fast path on all".to_owned(),
        _ => format!("fast path only on {}", fast.join(", ")),
    };
    let observers =
        match (0..statuses.len()).filter(|id| !voters.contains(id)).count().saturating_sub(removed) {
            0 => String::new(),
            all => format!(", {} of {all} learners", with(false)),
        };
    let unknown: Vec<String> =
        voters.iter().filter(|id| **id >= statuses.len()).map(usize::to_string).collect();
    let unknown = match &unknown[..] {
        [] => String::new(),
        some => format!("; the local cluster.toml lacks replica {}, which is a voter", some.join(", ")),
    };
    let narrow = answers().find(|status| !status.node.narrow.is_empty()).map_or_else(String::new, |status| {
        format!("; large packets are being lost (path MTU), see the log of replica {}", status.replica.id)
    });
    let commit = answers().filter(is_with).map(|status| status.replica.commit.0).max().unwrap_or(0);
    let lacks = |status: &NodeStatus| commit.saturating_sub(status.replica.last_op.0);
    let behind: String = answers()
        .filter(|status| is_with(status) && lacks(status) >= FAR_OPS)
        .map(|status| format!("; replica {} lags by {} ops", status.replica.id.index(), lacks(status)))
        .collect();
    format!("{place} of {size}{observers}, {serving}, {fast}{behind}{unknown}{narrow}")
}

/// What the state takes, and what it may take.
fn memory(replica: &Status) -> String {
    let used = replica.state_bytes >> 20;
    match replica.state_bytes_max {
        Some(max) => format!("{used} of {} MiB", max >> 20),
        None => format!("{used} MiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three replicas in view 4, as (role, hears no leader); `None` does not answer.
    fn statuses(group: [Option<(RoleName, bool)>; 3]) -> Vec<Option<NodeStatus>> {
        let one = |(id, (role, cut_off)): (usize, (RoleName, bool))| {
            let json = serde_json::json!({
                "id": id, "view": 4, "last_normal_view": 4, "role": role, "leader": 1, "last_op": 90, "commit": 90,
                "applied": 90, "digest": "00000000000000000000000000000000", "log_first_op": 1, "log_bytes": 0, "keys": 0,
                "client_sessions": 0, "counters": {}, "node": { "cut_off": cut_off },
            });
            serde_json::from_value(json).unwrap()
        };
        group.into_iter().enumerate().map(|(id, it)| Some(one((id, it?)))).collect()
    }

    #[test]
    fn a_follower_that_is_far_behind_is_named() {
        use RoleName::{Follower, Leader};
        let mut group = statuses([Follower, Leader, Follower].map(|role| Some((role, false))));
        for (status, last_op) in group.iter_mut().flatten().zip([59_000, 60_090, 90]) {
            (status.replica.last_op.0, status.replica.commit.0) = (last_op, last_op);
        }
        assert_eq!(
            in_words(&group, &[0, 1, 2], 0),
            "3 of 3, serving, no fast path; replica 2 lags by 60000 ops"
        );
        group[1] = None;
        assert!(in_words(&group, &[0, 1, 2], 0).ends_with("; replica 2 lags by 58910 ops"));
    }

    #[test]
    fn a_group_is_said_to_be_down_only_if_that_is_known() {
        use RoleName::{Follower, Leader, ViewChange};
        let [leads, follows, lost] = [(Leader, false), (Follower, false), (Follower, true)].map(Some);
        let changes = Some((ViewChange, true));
        for (group, words) in [
            ([follows, leads, follows], "3 of 3, serving, "),
            ([None, leads, follows], "2 of 3, serving, "),
            ([follows, None, follows], "2 of 3, led by replica 1, which is unreachable from here, "),
            ([None, leads, None], "1 of 3, led by replica 1; its quorum cannot be confirmed from here, "),
            ([lost, leads, lost], "1 of 3, not serving: the leader has too few followers, "),
            ([changes, None, lost], "0 of 3, not serving: there is no leader, "),
            ([follows, changes, follows], "0 of 3, not serving: there is no leader, "),
        ] {
            let said = in_words(&statuses(group), &[0, 1, 2], 0);
            assert!(said.starts_with(words), "{said}");
        }
    }
}
