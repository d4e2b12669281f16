//! A member reads its cluster.toml again, without a pause: new members, addresses of others, timeouts, batching, memory, log level.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use electrode::types::ReplicaId;

use super::names::Names;
use crate::config::group::Group;
use crate::config::key_file::KeyFileError;
use crate::config::{Batching, ClusterConfig, ConfigError, Durability, LogLevel, Timeouts, timeout_fields};

/// Has the member look for the others there, and says who has moved.
type Locate<'a> = dyn FnMut(Vec<SocketAddr>) -> electrode::Result<Vec<String>> + 'a;

/// See [`Builder::on_reload`](crate::Builder::on_reload).
pub(super) type ReloadHook = dyn FnMut(&Group) -> Option<String> + Send;

/// Where a member's settings come from, and those that it has.
#[derive(Debug)]
pub struct SettingsSource {
    /// Without a file, only host names are tracked.
    pub(super) path: Option<PathBuf>,
    asked: Arc<AtomicBool>,
    pub(super) current: Group,
    /// Of the file, whatever the command line said.
    durability: Option<Durability>,
    listen_addresses: BTreeMap<u8, SocketAddr>,
    set_log_level: fn(LogLevel),
    names: Names,
    /// The file names a host that is being looked up.
    waits: bool,
}

/// Why [`Admin::reload`](crate::Admin::reload) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ReloadError {
    /// [`Builder::config_file`](crate::Builder::config_file) was not set.
    #[error("this replica was started without a configuration file")]
    NoConfigFile,
    /// The node has stopped.
    #[error("this replica has stopped")]
    Stopped,
    /// The key file is unreadable or invalid.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The configuration file is unreadable or invalid.
    #[error(transparent)]
    File(#[from] ConfigError),
    /// The setting is fixed for the lifetime of the group.
    #[error("{0} cannot change while a group runs")]
    Immutable(&'static str),
    /// The setting is only read at startup.
    #[error("changing {0} requires a restart of this replica")]
    NeedsRestart(&'static str),
    /// An initial voter has moved, and its entry lacks `first_address`.
    #[error(
        "replica {member} has the address {to}, but the group identifies it by {first}: add \
         `first_address = \"{first}\"` to its entry"
    )]
    MissingFirstAddress { member: usize, to: SocketAddr, first: String },
    /// The old and new timeouts cannot be in use together.
    #[error(
        "heartbeat_interval_ms = {heartbeat_ms} is incompatible with leader_timeout_ms = {timeout_ms}, \
         and both would be in use until all replicas have reloaded: change one setting on all replicas, \
         then the other"
    )]
    IncompatibleTimeouts { heartbeat_ms: u64, timeout_ms: u64 },
    /// The node's own host name has a new address.
    #[error("this replica's host name now resolves to {0}: restart it so that the others can reach it")]
    OwnAddressChanged(IpAddr),
    /// The endpoint rejected the new addresses or keys.
    #[error(transparent)]
    Endpoint(#[from] electrode::Error),
}

impl SettingsSource {
    /// The file at `path`, read again whenever `asked` is set; `current` is what it said so far, with what was changed since.
    pub fn new(path: PathBuf, asked: Arc<AtomicBool>, current: Group) -> Self {
        Self { asked, ..Self::of(Some(path), current) }
    }

    pub(super) fn of(path: Option<PathBuf>, current: Group) -> Self {
        let names = Names::new(&current);
        let file =
            path.as_ref().and_then(|path| Group::load_with(path, &mut |host| names.look_up(host)).ok());
        let listen_addresses = file.as_ref().unwrap_or(&current).listen_addresses.clone();
        let (asked, durability) = (Arc::default(), file.map(|file| file.durability));
        Self { path, asked, current, durability, listen_addresses, set_log_level: drop, names, waits: false }
    }

    /// The same, read again on SIGHUP, which no longer ends the process.
    #[cfg(feature = "hangup")]
    pub fn on_hangup(path: PathBuf, current: Group) -> std::io::Result<Self> {
        let asked = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&asked))?;
        Ok(Self::new(path, asked, current))
    }

    /// Has `set` called with the file's log level, now and whenever that changes.
    #[must_use]
    pub fn with_log(self, set: fn(LogLevel)) -> Self {
        set(self.current.log_level);
        Self { set_log_level: set, ..self }
    }

    pub(super) fn request(&self) {
        self.asked.store(true, Ordering::Relaxed);
    }

    /// Has the hosts followed that the file names.
    pub(super) fn begin(&self) -> std::io::Result<()> {
        let is_static = self.path.is_none() && self.current.host_names.addresses.is_empty();
        if is_static { Ok(()) } else { self.names.follow() }
    }

    /// Whether the file is to be read.
    pub(super) fn is_asked(&self) -> bool {
        self.asked.swap(false, Ordering::Relaxed) || (self.waits && self.names.take_news())
    }

    /// Follows hosts to other addresses. What has changed; nothing does as a rule.
    pub(super) fn follow_hosts(
        &mut self,
        me: ReplicaId,
        locate: &mut Locate<'_>,
    ) -> Result<Vec<String>, ReloadError> {
        if self.waits || !self.names.take_news() {
            return Ok(Vec::new());
        }
        let Ok(mut replicas) =
            self.current.locate(&mut |host| self.names.look_up_for(&self.current, me.index(), host))
        else {
            return Ok(Vec::new());
        };
        let own = self.current.replicas[me.index()];
        let found = std::mem::replace(&mut replicas[me.index()], own);
        let moved = locate(replicas.clone())?;
        self.current.replicas = replicas;
        if found == own { Ok(moved) } else { Err(ReloadError::OwnAddressChanged(found.ip())) }
    }

    /// Reads the file and has the endpoint follow it. All of it is taken over, or nothing; says what has changed. `None`: it will be
    /// read again, when its hosts are known.
    pub(super) fn renew(
        &mut self,
        me: ReplicaId,
        locate: &mut Locate<'_>,
    ) -> Result<Option<Vec<String>>, ReloadError> {
        self.waits = false;
        let path = self.path.as_ref().ok_or(ReloadError::NoConfigFile)?;
        let mut new =
            match Group::load_with(path, &mut |host| self.names.look_up_for(&self.current, me.index(), host))
            {
                Err(ConfigError::UnknownHost { source, .. }) if source.kind() == ErrorKind::WouldBlock => {
                    self.waits = true;
                    return Ok(None);
                }
                read => read?,
            };
        if self.durability.is_some_and(|before| before != new.durability) {
            return Err(ReloadError::Immutable("durability"));
        }
        new.durability = self.current.durability;
        check(&self.current, &new, me)?;
        if new.loss_window != self.current.loss_window {
            return Err(ReloadError::NeedsRestart("loss_window_ms"));
        }
        if new.listen_address(me.0) != self.listen_addresses.get(&me.0).copied() {
            return Err(ReloadError::NeedsRestart("listen_address"));
        }
        let mut changes = locate(new.replicas.clone())?;
        changes.extend(other_timeouts(&self.current.timeouts, &new.timeouts));
        if new.batching != self.current.batching {
            let batching = if new.batching == Batching::One { "one" } else { "auto" };
            changes.push(format!("batching = \"{batching}\""));
        }
        if new.log_level != self.current.log_level {
            (self.set_log_level)(new.log_level);
            changes.push(new.log_level.line());
        }
        match new.state_bytes_max {
            Some(bytes) if self.current.state_bytes_max != Some(bytes) => {
                changes.push(format!("state_bytes_max = {bytes}"));
            }
            // There is always a bound, and the one by default is found at the start.
            None => {
                if self.current.state_bytes_max.is_some() {
                    changes.push("state_bytes_max is unchanged until the next restart".into());
                }
                new.state_bytes_max = self.current.state_bytes_max;
            }
            Some(_) => {}
        }
        self.current = new;
        Ok(Some(changes))
    }
}

fn check(old: &ClusterConfig, new: &ClusterConfig, me: ReplicaId) -> Result<(), ReloadError> {
    let fixed = [
        ("the number of voters", old.voters() != new.voters()),
        ("group", old.group != new.group),
        ("log_slots", old.log_slots != new.log_slots),
        ("payload_bytes_max", old.payload_bytes_max != new.payload_bytes_max),
        ("the presence of key_file", old.key_file.is_some() != new.key_file.is_some()),
    ];
    if let Some((what, _)) = fixed.into_iter().find(|(_, differs)| *differs) {
        return Err(ReloadError::Immutable(what));
    }
    let heartbeat_ms = old.timeouts.heartbeat_interval_ms.max(new.timeouts.heartbeat_interval_ms);
    let timeout_ms = old.timeouts.leader_timeout_ms.min(new.timeouts.leader_timeout_ms);
    if timeout_ms < 2 * heartbeat_ms {
        return Err(ReloadError::IncompatibleTimeouts { heartbeat_ms, timeout_ms });
    }
    let at_start = [
        ("the replica list by removing an entry", old.observers > new.observers),
        ("this replica's own address", old.replicas.get(me.index()) != new.replicas.get(me.index())),
        ("key_file", old.key_file != new.key_file),
        ("client_key_file", old.client_key_file != new.client_key_file),
        ("protected", old.protected != new.protected),
        ("mtu", old.mtu != new.mtu),
        ("quorum_window", old.quorum_window != new.quorum_window),
        ("offloads", old.offloads != new.offloads),
        ("read_leases", old.read_leases != new.read_leases),
        ("kernel_reads", old.kernel_reads != new.kernel_reads),
        ("follower_reads", old.follower_reads != new.follower_reads),
        ("leader_threads", old.leader_threads != new.leader_threads),
    ];
    // Those who joined later are known by their index alone.
    for member in 0..old.voters() {
        let (first, to) = (old.identity(member), new.replicas[member]);
        if new.identity(member) != first {
            return Err(ReloadError::MissingFirstAddress { member, to, first });
        }
    }
    match at_start.into_iter().find(|(_, differs)| *differs) {
        Some((what, _)) => Err(ReloadError::NeedsRestart(what)),
        None => Ok(()),
    }
}

/// Those that differ, as the file has them.
fn other_timeouts(old: &Timeouts, new: &Timeouts) -> Vec<String> {
    let describe = |(name, value)| match name {
        "client_retry_ms" | "request_timeout_ms" => {
            format!("{name} = {value} (applies to clients and this process at their next start)")
        }
        _ => format!("{name} = {value}"),
    };
    let [old, new] = [old, new].map(timeout_fields).map(BTreeSet::from);
    new.difference(&old).copied().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "group = 7\n[timeouts]\nresend_timeout_ms = 30\n[[replicas]]\nindex = 0\naddress = \"10.0.0.1:7100\"\n\
                        [[replicas]]\nindex = 1\naddress = \"10.0.0.2:7100\"\n";

    fn refusal(change: impl Fn(String) -> String) -> Option<String> {
        let [old, new] =
            [FILE.to_owned(), change(FILE.to_owned())].map(|text| ClusterConfig::parse(&text).unwrap());
        check(&old, &new, ReplicaId(0)).err().map(|refused| refused.to_string())
    }

    #[test]
    fn what_cannot_change_is_named() {
        assert_eq!(refusal(|file| file.replace("= 30", "= 40")), None);
        let refused = refusal(|file| file.replace("group = 7", "group = 8")).unwrap();
        assert_eq!(refused, "group cannot change while a group runs");
        let moved = |file: String| file.replace("10.0.0.2:7100\"", "10.0.0.3:7100\"");
        let refused = refusal(moved).unwrap();
        assert!(refused.contains("add `first_address = \"10.0.0.2:7100\"`"), "{refused}");
        assert_eq!(refusal(|file| moved(file) + "first_address = \"10.0.0.2:7100\"\n"), None);
        let own = "address = \"10.0.0.9:7100\"\nfirst_address = \"10.0.0.1:7100\"";
        let refused = refusal(|file| file.replace("address = \"10.0.0.1:7100\"", own)).unwrap();
        assert_eq!(refused, "changing this replica's own address requires a restart of this replica");
    }

    #[test]
    fn timeouts_change_so_that_old_and_new_ones_go_together() {
        let with = |lines: &str| refusal(|file| file.replace("[timeouts]", &format!("[timeouts]\n{lines}")));
        assert_eq!(with("leader_timeout_ms = 5000"), None);
        for lines in [
            "leader_timeout_ms = 5000\nheartbeat_interval_ms = 2000",
            "leader_timeout_ms = 60\nheartbeat_interval_ms = 5",
        ] {
            assert!(with(lines).unwrap().ends_with("change one setting on all replicas, then the other"));
        }
    }

    #[test]
    fn a_newcomer_may_come_and_have_its_address_corrected() {
        let with = |host| {
            format!("{FILE}[[replicas]]\nindex = 2\naddress = \"10.0.0.{host}:7100\"\nvotes = false\n")
        };
        let [without, wrong, right] =
            [FILE.to_owned(), with(33), with(3)].map(|text| ClusterConfig::parse(&text).unwrap());
        let taken = [(&without, &wrong), (&wrong, &right), (&right, &without)]
            .map(|(old, new)| check(old, new, ReplicaId(0)).is_ok());
        assert_eq!(taken, [true, true, false]);
    }

    #[test]
    fn what_has_changed_is_said_as_the_file_says_it() {
        let old = Timeouts::default();
        let new = Timeouts { leader_timeout_ms: 500, busy_poll_us: 0, ..old };
        assert_eq!(other_timeouts(&old, &new), ["busy_poll_us = 0", "leader_timeout_ms = 500"]);
        assert!(other_timeouts(&old, &old).is_empty());
    }
}
