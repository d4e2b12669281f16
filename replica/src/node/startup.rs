//! [`Startup`], which waits for DNS and, if the data directory is empty, asks the other members whether the group exists.

mod bootstrap_probe;
pub(crate) mod open;

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use electrode::types::ReplicaId;

use self::bootstrap_probe::BootstrapProbeDriver;
use self::open::{OpenError, replica_config};
use crate::client::session;
use crate::config::group::Group;
use crate::config::{ConfigError, Durability, hosts};
use crate::core::identity::BootstrapProbeResult;
use crate::node::key_source::KeySource;
use crate::node::names::{HostAddresses, NameCache, RETRY_INTERVAL};
use crate::storage::{STATE_FILE, StorageError};

/// How a member treats its data directory. Pass it to [`Builder::start_mode`](crate::Builder::start_mode).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartMode {
    /// The directory must hold the member's state.
    Restart,
    /// The member helps to form a new group.
    Bootstrap,
    /// The group exists, and the member recovers its state before it votes.
    Replace,
}

/// Prepares the start of a member whose address and disk an orchestrator manages.
///
/// # Examples
///
/// The same code serves the first start, a restart, and a start after the disk was lost:
///
/// ```no_run
/// use electrode_replica::{App, Node, OpenError, Startup};
///
/// fn start<A: App>(id: u8) -> Result<Node<A>, OpenError> {
///     let startup = Startup::new("cluster.toml", id)?.data_dir("/data").join(true);
///     let (group, mode) = startup.wait(|reason| {
///         eprintln!("{reason}");
///         true
///     })?;
///     Node::builder(group, id).data_dir("/data").start_mode(mode).start()
/// }
/// ```
#[doc(alias = "Kubernetes", alias = "discovery")]
#[derive(Debug)]
pub struct Startup {
    path: PathBuf,
    text: Vec<u8>,
    unresolved: Group,
    id: u8,
    data_dir: Option<PathBuf>,
    durability: Option<Durability>,
    joins: bool,
    fallback: HostAddresses,
    /// The ongoing query that asks the other members whether the group exists. It is restarted if the bound
    /// address or the configuration hash stored with it changes.
    probe: Option<((SocketAddr, u64), BootstrapProbeDriver)>,
}

enum Attempt {
    Ready(Box<Group>, StartMode),
    Waiting(String),
}

impl Startup {
    /// Reads the cluster.toml of member `id`, without resolving host names.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid, or does not list the member.
    pub fn new(config_file: impl Into<PathBuf>, id: u8) -> Result<Self, OpenError> {
        let path = config_file.into();
        let text = Group::read(&path)?;
        let unresolved = Group::parse_file(&path, &text, &mut hosts::unspecified)?;
        if usize::from(id) >= unresolved.replicas.len() {
            return Err(OpenError::NoSuchMember { id, members: unresolved.replicas.len() });
        }
        Ok(Self {
            path,
            text,
            unresolved,
            id,
            data_dir: None,
            durability: None,
            joins: false,
            fallback: Default::default(),
            probe: None,
        })
    }

    /// Returns the settings in the file. Members with host names have no address yet.
    pub fn settings(&self) -> &Group {
        &self.unresolved
    }

    /// Resolves the host names once, as a fallback. Call it before entering a network namespace that cannot reach the resolver.
    pub fn resolve_now(&mut self) {
        let names = self.unresolved.host_names.addresses.values().map(|name| hosts::split(name).0);
        self.fallback = names.filter_map(|host| Some((host.to_owned(), hosts::system(host).ok()?))).collect();
    }

    /// Sets the member's data directory, which is only read.
    #[must_use]
    pub fn data_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(dir.into()), ..self }
    }

    /// Overrides the file's durability.
    #[must_use]
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability: Some(durability), ..self }
    }

    /// Makes a member with an empty data directory ask the other members whether the group already exists.
    /// Without this, the mode is always [`StartMode::Restart`].
    ///
    /// If any other member has state, this member starts as a replacement, and supersedes its former
    /// directory once it has recovered. It bootstraps only if all listed members report that they have no
    /// state, no other member contacts it for 2.5 s, and cluster.toml does not set `auto_bootstrap = false`.
    #[must_use]
    pub fn join(self, joins: bool) -> Self {
        Self { joins, ..self }
    }

    /// Blocks until the member can start. About once per second, it passes the reason for waiting to
    /// `keep_waiting` and rereads the file.
    ///
    /// The member's own host name must resolve to an address of this host, unless it has a listen address. A member that has state
    /// or [joins](Self::join) does not wait for the other names; its node finds them later.
    ///
    /// # Errors
    ///
    /// [`OpenError::Cancelled`] if `keep_waiting` returns false. Other errors concern the files, the directory or the address.
    pub fn wait(
        mut self,
        mut keep_waiting: impl FnMut(&str) -> bool,
    ) -> Result<(Group, StartMode), OpenError> {
        if self.joins && self.data_dir.is_none() {
            return Err(OpenError::NoDirectory(self.durability.unwrap_or(self.unresolved.durability)));
        }
        let mut is_first = true;
        loop {
            let retry_at = Instant::now() + RETRY_INTERVAL;
            match self.attempt(std::mem::take(&mut is_first))? {
                Attempt::Ready(group, mode) => return Ok((*group, mode)),
                Attempt::Waiting(reason) if !keep_waiting(&reason) => return Err(OpenError::Cancelled),
                Attempt::Waiting(_) => {}
            }
            std::thread::sleep(retry_at.saturating_duration_since(Instant::now()));
            match Self::new(&self.path, self.id) {
                Ok(new) => (self.text, self.unresolved) = (new.text, new.unresolved),
                // The process may have dropped the privileges with which it first read the file.
                Err(OpenError::Config(ConfigError::Read { .. })) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn has_state(&self) -> Result<bool, StorageError> {
        let Some(file) = self.data_dir.as_ref().map(|dir| dir.join(STATE_FILE)) else { return Ok(false) };
        file.try_exists().map_err(StorageError::io("looking for", file))
    }

    fn attempt(&mut self, is_first: bool) -> Result<Attempt, OpenError> {
        let (me, has_state) = (usize::from(self.id), self.has_state());
        let own_host = self.unresolved.host_names.addresses.get(&me).map(|name| hosts::split(name).0);
        // A restart first tries its cached addresses if DNS is slow. If they do not suffice, it has to wait.
        let required = (is_first && matches!(has_state, Ok(true))).then_some(own_host.as_slice());
        let names = NameCache::resolve(&self.unresolved, self.data_dir.as_deref(), &self.fallback, required);
        let needs_all = !self.joins && !matches!(has_state, Ok(true));
        let mut look_up = |host: &str| match names.look_up_for(&self.unresolved, me, host) {
            Err(_) if !needs_all && Some(host) != own_host => hosts::unspecified(host),
            found => found,
        };
        let mut group = match Group::parse_file(&self.path, &self.text, &mut look_up) {
            Err(error @ ConfigError::UnknownHost { .. }) => {
                return Ok(Attempt::Waiting(format!("{error} This replica waits until the name resolves")));
            }
            parsed => parsed?,
        };
        group.joins = self.joins;
        self.durability.into_iter().for_each(|durability| group.set_durability(durability));
        if own_host.is_some() && group.listen_address(self.id).is_none() && !is_local(group.replicas[me]) {
            return Ok(Attempt::Waiting(format!(
                "{} is not an address of this host. This replica waits until the name is updated. Check its ID; \
                 behind NAT, set listen_address",
                group.display_address(me)
            )));
        }
        if !self.joins || has_state? {
            return Ok(Attempt::Ready(group.into(), StartMode::Restart));
        }
        self.probe_peers(group, &names)
    }

    fn probe_peers(&mut self, group: Group, names: &NameCache) -> Result<Attempt, OpenError> {
        let peers = session::Group::new(&group);
        if let Some(file) = group.key_file.clone() {
            KeySource::new(file, Arc::default())
                .with_clients(peers.clone())
                .read_for_member(group.client_key_file.is_some())?;
        }
        let failed = OpenError::listen(&group, self.id);
        let key @ (address, _) = (group.bind_address(self.id).map_err(failed)?, group.wire_hash());
        let mut probe = match self.probe.take().filter(|(valid_for, _)| *valid_for == key) {
            Some((_, probe)) => probe,
            None => match BootstrapProbeDriver::open(address, &replica_config(&group, ReplicaId(self.id), 0))
            {
                // An IPv6 address cannot be bound during duplicate address detection.
                Err(error) if address.is_ipv6() && error.kind() == ErrorKind::AddrNotAvailable => {
                    return Ok(Attempt::Waiting(failed(error).to_string()));
                }
                opened => opened.map_err(failed)?,
            },
        };
        let deadline = Instant::now() + RETRY_INTERVAL;
        let result = probe.run(&peers, group.auto_bootstrap, deadline).map_err(failed)?;
        let describe = |member: ReplicaId| match names.conflict(&group, member.index()) {
            Some(other) if group.replicas[member.index()].ip().is_unspecified() => format!(
                "replica {member} at {} (resolves to the same address and port as replica {other}: check DNS)",
                group.host_names.addresses[&member.index()]
            ),
            _ => format!("replica {member} at {}", group.display_address(member.index())),
        };

        self.probe = Some((key, probe));
        Ok(Attempt::Waiting(match result {
            BootstrapProbeResult::ExistingGroup => return Ok(Attempt::Ready(group.into(), StartMode::Replace)),
            BootstrapProbeResult::NewGroup if group.auto_bootstrap => return Ok(Attempt::Ready(group.into(), StartMode::Bootstrap)),
            BootstrapProbeResult::NewGroup => "no member has any state, and cluster.toml sets auto_bootstrap = false. Check the volumes, or \
                     remove that setting to form a new, empty group"
                .into(),
BootstrapProbeResult::Listening => "no member in cluster.toml has any state. This replica listens for other members before it forms a new group".into(),
BootstrapProbeResult::Unlisted(member) => format!(
                "the data directory is empty, and replica {member} of a running group is contacting this replica, but cluster.toml does \
                 not list it. This replica waits for an up-to-date cluster.toml from another host"),
BootstrapProbeResult::Missing(missing) => format!(
                "the data directory is empty, and the group may have run before. Waiting for {}, with the same \
                 cluster.toml and keys. If they are gone for good, start this replica as a replacement instead",
                missing.iter().map(describe).collect::<Vec<_>>().join(", ")
            ),
        }))
    }
}

fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    let is_foreign = UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    !address.ip().is_unspecified() && !is_foreign
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolve_now_provides_a_fallback_that_never_overrides_the_resolver() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.toml");
        std::fs::write(&file, "group = 1\nreplicas = [{ index = 0, address = 'localhost:7100' }]").unwrap();
        let mut startup = Startup::new(file, 0).unwrap();
        startup.resolve_now();
        let saved = startup.fallback.insert("localhost".into(), vec![[127, 0, 0, 9].into()]).unwrap();

        // A name with a NUL byte fails to resolve without a DNS query.
        let mut group = startup.settings().clone();
        group.host_names.addresses.insert(0, "gone\0:7100".into());
        let look_up = |fallback| NameCache::resolve(&group, None, &fallback, None).look_up("gone\0").ok();
        assert_eq!(look_up([].into()), None);
        assert_eq!(look_up([("gone\0".into(), saved.clone())].into()).as_ref(), Some(&saved));

        let (group, _) = startup.wait(|reason| panic!("{reason}")).unwrap();
        assert!(saved.contains(&group.replicas[0].ip()));
    }
}
