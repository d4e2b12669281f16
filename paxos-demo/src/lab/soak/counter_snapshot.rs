//! A consistent snapshot of a group's packet counters. The replicas' counters are read one after another, so
//! the group must be idle during the read.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use crate::lab::bench::run::{STATUS_TIMEOUT, check_counters};
use crate::lab::cluster::Cluster;
use crate::lab::error::BenchError;
use crate::lab::stop::Stop;
use electrode_replica::internal::client::NodeStatus;

/// How long to keep trying to find the group idle. Attempts can fail because even an idle leader sends twenty
/// heartbeats per second, a poll takes a few milliseconds, and a replica on a busy machine may stall.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The counters that a status request and its response increment. `heard_outside` counts packets received
/// from non-members, and `sent_outside` packets sent to them.
const STATUS_COUNTERS: [&str; 4] = ["received", "sent", "heard_outside", "sent_outside"];

/// One replica's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    verdicts: BTreeMap<String, u64>,
    endpoint: BTreeMap<String, u64>,
    has_programs: bool,
    /// Datagrams dropped because the replica's socket buffer was full.
    pub socket_drops: u64,
    /// Packets that the replica's interface dropped, in either direction. Zero on loopback, because the whole
    /// host shares that interface.
    pub interface_drops: u64,
}

impl Counts {
    /// Returns a verdict counter of the kernel programs.
    pub fn kernel(&self, name: &str) -> u64 {
        self.verdicts.get(name).copied().unwrap_or(0)
    }

    /// Returns a user-space counter of the endpoint.
    pub fn user(&self, name: &str) -> u64 {
        self.endpoint.get(name).copied().unwrap_or(0)
    }

    /// Returns whether the replica uses kernel programs.
    pub fn has_programs(&self) -> bool {
        self.has_programs
    }

    fn since(&self, before: &Self) -> Self {
        let increase = |now: &BTreeMap<String, u64>, then: &BTreeMap<String, u64>| {
            let delta = |(name, n): (&String, &u64)| {
                (name.clone(), n.saturating_sub(then.get(name).copied().unwrap_or(0)))
            };
            now.iter().map(delta).collect()
        };
        Self {
            verdicts: increase(&self.verdicts, &before.verdicts),
            endpoint: increase(&self.endpoint, &before.endpoint),
            has_programs: self.has_programs,
            socket_drops: self.socket_drops.saturating_sub(before.socket_drops),
            interface_drops: self.interface_drops.saturating_sub(before.interface_drops),
        }
    }
}

/// The counters of all members at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CounterSnapshot {
    members: Vec<Counts>,
    /// Packets dropped at the bridge ports to which the members are connected.
    pub switch_drops: u64,
}

impl CounterSnapshot {
    #[cfg(test)]
    pub(super) fn of(members: Vec<Counts>, switch_drops: u64) -> Self {
        Self { members, switch_drops }
    }

    /// Polls until two consecutive statuses differ only by the polls themselves, which proves that no packet was in flight.
    pub fn take(cluster: &Cluster, stop: &Stop) -> Result<Self, BenchError> {
        let failed = BenchError::system("take a consistent snapshot of the counters");
        let start = Instant::now();
        let mut last_reason = String::new();
        while start.elapsed() <= IDLE_TIMEOUT {
            match Self::try_take(cluster).map_err(&failed)? {
                Ok(snapshot) => return Ok(snapshot),
                Err(reason) => last_reason = reason,
            }
            stop.pause(Duration::from_millis(7))?;
        }
        Err(failed(io::Error::new(io::ErrorKind::TimedOut, last_reason)))
    }

    /// Makes one attempt. The inner error is the reason to retry.
    fn try_take(cluster: &Cluster) -> io::Result<Result<Self, String>> {
        let first = match statuses(cluster)? {
            Ok(statuses) => statuses,
            Err(reason) => return Ok(Err(reason)),
        };
        let snapshot = Self::read(cluster, &first)?;
        let second = match statuses(cluster)? {
            Ok(statuses) => statuses,
            Err(reason) => return Ok(Err(reason)),
        };
        let quiet = first.iter().zip(&second).all(|(before, after)| saw_only_status_traffic(before, after));
        Ok(quiet.then_some(snapshot).ok_or_else(|| "the group does not become idle without load".to_owned()))
    }

    /// Returns each member's counter increases since `before`.
    pub fn since(&self, before: &Self) -> Vec<Counts> {
        self.members.iter().zip(&before.members).map(|(now, then)| now.since(then)).collect()
    }

    fn read(cluster: &Cluster, statuses: &[NodeStatus]) -> io::Result<Self> {
        let mut members = Vec::with_capacity(statuses.len());
        for (id, status) in statuses.iter().enumerate() {
            let net = format!("/proc/{}/net", status.node.pid);
            let port = cluster.config().replicas[id].port();
            let mut counts = Counts {
                verdicts: status.node.verdicts.clone(),
                endpoint: status.node.endpoint.clone(),
                has_programs: status.node.has_programs(),
                ..Counts::default()
            };
            // One of the two tables lists the socket. A kernel without IPv6 has only the first.
            let tables = ["udp", "udp6"].map(|table| std::fs::read_to_string(format!("{net}/{table}")));
            let drops = tables.iter().flatten().find_map(|table| socket_drops(table, port));
            counts.socket_drops = drops.ok_or_else(|| {
                io::Error::other(format!("{net}/udp has no socket of replica {id} on port {port}"))
            })?;
            if let Some(fabric) = cluster.fabric() {
                let own = [fabric.host(id).interface().to_owned()];
                counts.interface_drops =
                    interface_drops(&std::fs::read_to_string(format!("{net}/dev"))?, &own);
            }
            members.push(counts);
        }
        let Some(fabric) = cluster.fabric() else { return Ok(Self { members, switch_drops: 0 }) };
        let table = fabric.switch().run(|| std::fs::read_to_string("/proc/thread-self/net/dev"));
        let table = table.map_err(io::Error::other)??;
        // Exclude the clients' port, whose drops cannot explain losses between members.
        let ports: Vec<_> = (0..members.len()).map(|id| fabric.port_name(id)).collect();
        Ok(Self { members, switch_drops: interface_drops(&table, &ports) })
    }
}

/// Returns every replica's status. The inner error names a replica that does not respond.
fn statuses(cluster: &Cluster) -> io::Result<Result<Vec<NodeStatus>, String>> {
    let found = cluster.statuses(STATUS_TIMEOUT).map_err(io::Error::other)?;
    if let Some(id) = found.iter().position(Option::is_none) {
        return Ok(Err(format!("replica {id} does not respond")));
    }
    let statuses: Vec<_> = found.into_iter().flatten().collect();
    check_counters(&statuses)?;
    Ok(Ok(statuses))
}

/// Returns whether only status requests and their responses were counted between two statuses.
fn saw_only_status_traffic(before: &NodeStatus, after: &NodeStatus) -> bool {
    let increase = |then: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>, name: &str| {
        let count = |counters: &BTreeMap<String, u64>| counters.get(name).copied().unwrap_or(0);
        count(now).wrapping_sub(count(then))
    };
    let polls = increase(&before.node.endpoint, &after.node.endpoint, "received");
    let explained_by_polls =
        |then: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>, affected: &[&str], ignored: &[&str]| {
            let names = then.keys().chain(now.keys()).map(String::as_str).chain(affected.iter().copied());
            names
                .filter(|name| !ignored.contains(name))
                .all(|name| increase(then, now, name) == if affected.contains(&name) { polls } else { 0 })
        };
    // `pass_foreign` counts unrelated traffic, such as ARP.
    let passed = if after.node.has_programs() { &["pass_message"][..] } else { &[] };
    polls > 0
        && explained_by_polls(&before.node.verdicts, &after.node.verdicts, passed, &["pass_foreign"])
        && explained_by_polls(&before.node.endpoint, &after.node.endpoint, &STATUS_COUNTERS, &[])
}

/// Sums the `drops` column of `/proc/net/udp` over the sockets on `port`.
fn socket_drops(table: &str, port: u16) -> Option<u64> {
    let suffix = format!(":{port:04X}");
    let lines = table.lines().skip(1).map(|line| line.split_ascii_whitespace());
    let on_port = |words: &std::str::SplitAsciiWhitespace<'_>| {
        words.clone().nth(1).is_some_and(|local| local.ends_with(&suffix))
    };
    lines.filter(on_port).filter_map(|mut words| words.next_back()?.parse::<u64>().ok()).reduce(|a, b| a + b)
}

/// Sums the receive and transmit drops of these interfaces in `/proc/net/dev`.
fn interface_drops(table: &str, names: &[String]) -> u64 {
    let drops = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        names.iter().find(|wanted| *wanted == name.trim())?;
        let numbers: Vec<u64> =
            numbers.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect();
        Some(numbers.get(3)? + numbers.get(11)?)
    };
    table.lines().filter_map(drops).sum()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn counts(verdicts: &[(&str, u64)], endpoint: &[(&str, u64)]) -> Counts {
        let named = |pairs: &[(&str, u64)]| pairs.iter().map(|(name, n)| ((*name).to_owned(), *n)).collect();
        Counts {
            verdicts: named(verdicts),
            endpoint: named(endpoint),
            has_programs: !verdicts.is_empty(),
            ..Counts::default()
        }
    }

    #[test]
    fn parses_proc_net_tables() {
        let udp = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops\n\
                   3: 01004C0A:1BBC 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 5 2 0 40\n\
                   3: 01004C0A:1BBC 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 8 2 0 1\n\
                   4: 01004C0A:1BBD 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 6 2 0 7\n";
        assert_eq!(socket_drops(udp, 7100), Some(41));
        assert_eq!(socket_drops(udp, 7102), None);
        let dev = "Inter-|   Receive |  Transmit\n face |bytes packets errs drop fifo\n\
                   \u{20}   lo:       0       0    0    0    0     0          0         0        0       0    0    0    0     0       0          0\n\
                   \u{20} eth0:     100       2    0    3    0     0          0         0      200       4    0    5    0     0       0          0\n\
                   \u{20}port2:     100       2    0    9    0     0          0         0      200       4    0    9    0     0       0          0\n";
        assert_eq!(
            interface_drops(dev, &["lo".to_owned(), "eth0".to_owned()]),
            8,
            "other interfaces do not count"
        );
    }

    #[test]
    fn idle_means_only_status_traffic() {
        let status = |received: u64, sent: u64, commits: u64, passed: u64, foreign: u64| {
            let mut status = crate::lab::fixtures::status(0);
            status.node.hook = "tc".to_owned();
            status.node.endpoint = [("received", received), ("heard_outside", received)]
                .into_iter()
                .chain([("sent", sent), ("sent_outside", sent), ("sent_commit", commits)])
                .map(|(name, n)| (name.to_owned(), n))
                .collect();
            status.node.verdicts =
                [("pass_message".to_owned(), passed), ("pass_foreign".to_owned(), foreign)].into();
            status
        };
        let first = status(5, 5, 9, 5, 0);
        assert!(saw_only_status_traffic(&first, &status(6, 6, 9, 6, 0)));
        assert!(saw_only_status_traffic(&first, &status(6, 6, 9, 6, 3)), "ARP is ignored");
        assert!(saw_only_status_traffic(&first, &status(8, 8, 9, 8, 0)), "the request was retried");
        assert!(!saw_only_status_traffic(&first, &status(6, 6, 10, 6, 0)), "the leader sent a Commit");
        assert!(!saw_only_status_traffic(&first, &status(7, 6, 9, 7, 0)), "a request has no response yet");
        assert!(
            !saw_only_status_traffic(&first, &status(6, 6, 9, 7, 0)),
            "a request is queued in the socket"
        );
        assert!(!saw_only_status_traffic(&first, &first), "the poll itself must be counted");
    }
}
