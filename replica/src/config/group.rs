//! [`Group`], the configuration from which nodes and clients are started.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use electrode::MEMBERS_MAX;

use super::hosts::{self, Resolver};
use super::{ClusterConfig, ConfigError, Durability, file, read, text};

/// The configuration that a group's members and clients share. It dereferences to [`ClusterConfig`].
///
/// # Examples
///
/// ```no_run
/// use electrode_replica::Group;
///
/// // Once: writes cluster.toml and its key files, which every member needs.
/// Group::init("cluster.toml", ["10.0.0.1:7100", "10.0.0.2:7100", "10.0.0.3:7100"])?;
/// assert_eq!(Group::load("cluster.toml")?.replicas.len(), 3);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "Cluster")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub(super) config: ClusterConfig,
    /// The limit on the state's size. It applies only to the member that is started with this configuration.
    pub(crate) state_bytes_max: Option<u64>,
    pub(crate) loss_window: Option<Duration>,
    pub(crate) client_path: bool,
    pub(crate) adaptive_sync: bool,
    pub(crate) auto_recover: bool,
    pub(crate) auto_bootstrap: bool,
    /// Whether a member with an empty directory asks its peers if the group has run before (D16).
    pub(crate) joins: bool,
    pub(crate) listen_addresses: BTreeMap<u8, SocketAddr>,
    pub(super) key_paths: KeyPaths,
}

/// The key files of a loaded group, each as its resolved path and its path as written in cluster.toml.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct KeyPaths(Vec<(PathBuf, PathBuf)>);

/// Always equal, because the spelling of a path is not a setting.
impl PartialEq for KeyPaths {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Group {
    /// Creates the configuration of group `number` from its members' addresses, in index order. You must then
    /// [choose its durability](Self::set_durability), and beyond loopback name its key files. [`Self::init`] does both.
    pub fn new(number: u32, members: Vec<SocketAddr>) -> Self {
        ClusterConfig::new(number, members).into()
    }

    /// Reads a `cluster.toml`.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid, or if a host name does not resolve.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_with(path.as_ref(), &mut hosts::system)
    }

    /// Like [`Self::load`], but a member whose host name does not resolve gets the unspecified address. So
    /// does one whose name takes a second longer to resolve than another.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid.
    pub fn load_partial(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let (path, text) = (path.as_ref(), Self::read(path.as_ref())?);
        let found = hosts::look_up_most(&Self::parse_file(path, &text, &mut hosts::unspecified)?.host_names);
        Self::parse_file(path, &text, &mut |host| {
            found.get(host).cloned().map_or_else(|| hosts::unspecified(host), Ok)
        })
    }

    /// Like [`Self::load`], but resolves nothing: every member with a host name gets the unspecified address.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid.
    pub fn load_unresolved(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_with(path.as_ref(), &mut hosts::unspecified)
    }

    /// Returns the text of a `cluster.toml` with every setting. Relative key file paths are relative to the
    /// directory from which the group was loaded.
    pub fn to_toml(&self) -> String {
        file::write(&self.with_key_paths(|resolved, written| {
            if resolved.is_absolute() { resolved } else { written }.into()
        }))
    }

    /// Writes a `cluster.toml` with every setting. Key file paths are adjusted so that they still refer to the same files.
    /// If `path` holds a valid cluster.toml, its comments are kept.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or if no durability has been chosen.
    pub fn save(&self, path: &Path) -> Result<(), ConfigError> {
        let group = self.with_key_paths(|resolved, written| {
            let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
            let is_same = absolute(&path.parent().unwrap_or(path).join(written)) == absolute(resolved);
            if is_same { written.into() } else { absolute(resolved) }
        });
        super::save::save(path, &group)
    }

    fn with_key_paths(&self, choose: impl Fn(&Path, &Path) -> PathBuf) -> Self {
        let mut group = self.clone();
        for file in [&mut group.config.key_file, &mut group.config.client_key_file].into_iter().flatten() {
            if let Some((resolved, written)) = self.key_paths.0.iter().find(|(resolved, _)| resolved == file)
            {
                *file = choose(resolved, written);
            }
        }
        group
    }

    /// Chooses the durability. Unlike an assignment to the field, this also confirms `memory`, without which nodes and clients refuse it.
    pub fn set_durability(&mut self, durability: Durability) {
        (self.config.durability, self.config.is_memory_explicit) =
            (durability, durability == Durability::Memory);
    }

    /// Sets `client_path`, which is off by default. It lowers the CPU time per request of remote clients, whose packets then
    /// **bypass the host's firewall**; see [`Endpoint::enable_client_path`](electrode::Endpoint::enable_client_path).
    /// A member that cannot enable it logs a warning and uses its socket.
    pub fn set_client_path(&mut self, enabled: bool) {
        self.client_path = enabled;
    }

    /// Sets `adaptive_sync`, which is on by default: with durability `process`, members acknowledge after their sync while
    /// the group is idle or has no spare voter. Turning it off also turns off [automatic recovery](Self::set_auto_recover).
    pub fn set_adaptive_sync(&mut self, enabled: bool) {
        self.adaptive_sync = enabled;
        self.auto_recover &= enabled;
    }

    /// Sets `auto_recover`, which is off by default: after a power cut under load, a `process` group
    /// [recovers](crate::Membership::recover) by itself once all voters are back. **That can give up the last acknowledged
    /// writes**, except those that were [synced](crate::Client::sync). Turning it on also turns on [adaptive sync](Self::set_adaptive_sync).
    pub fn set_auto_recover(&mut self, enabled: bool) {
        self.auto_recover = enabled;
        self.adaptive_sync |= enabled;
    }

    /// Returns why nodes and clients would refuse the group, if no durability has been [chosen](Self::set_durability) for it.
    pub fn durability_warning(&self) -> Option<&'static str> {
        self.missing_durability()
    }

    /// Returns the `listen_address` of a member behind NAT.
    pub fn listen_address(&self, member: u8) -> Option<SocketAddr> {
        self.listen_addresses.get(&member).copied()
    }

    /// Makes `member` bind `address` instead of the address that it advertises. A wildcard IP selects the local address that
    /// routes to the other members. The NAT must translate between the two addresses in both directions, including the ports.
    #[doc(alias = "NAT", alias = "advertise")]
    pub fn set_listen_address(&mut self, member: u8, address: SocketAddr) {
        self.listen_addresses.insert(member, address);
    }

    pub(crate) fn load_with(path: &Path, resolver: &mut Resolver<'_>) -> Result<Self, ConfigError> {
        Self::parse_file(path, &Self::read(path)?, resolver)
    }

    pub(crate) fn read(path: &Path) -> Result<Vec<u8>, ConfigError> {
        read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })
    }

    pub(crate) fn parse_file(
        path: &Path,
        bytes: &[u8],
        resolver: &mut Resolver<'_>,
    ) -> Result<Self, ConfigError> {
        let mut group = text::decode(bytes)
            .map_err(|(line, reason)| ConfigError::Line { path: None, line, reason })
            .and_then(|text| file::parse(text, resolver))
            .map_err(|error| error.in_file(path))?;
        for file in [&mut group.config.key_file, &mut group.config.client_key_file].into_iter().flatten() {
            let resolved = path.parent().unwrap_or(path).join(&file);
            group.key_paths.0.push((resolved.clone(), std::mem::replace(file, resolved)));
        }
        Ok(group)
    }

    /// Creates a group on loopback addresses, for tests and experiments in one or several processes. It has
    /// durability `memory` and no keys. The addresses are unique to the calling process, so concurrent tests do not race for ports.
    ///
    /// # Errors
    ///
    /// Fails if `members` is not 1 to 32, or if no addresses can be bound.
    pub fn loopback(members: u8) -> io::Result<Self> {
        static GROUPS: AtomicU32 = AtomicU32::new(0);
        if !(1..=MEMBERS_MAX).contains(&members.into()) {
            let reason = format!("{members} members; a group has 1 to {MEMBERS_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let mut last_error = None;
        for _ in 0..256 {
            // The group number consists of 22 bits of the PID and 8 bits of a counter. Its low 16 bits select
            // the IP address, and the other 14 a port below the ephemeral range.
            let number = std::process::id() << 8 | GROUPS.fetch_add(1, Ordering::Relaxed) & 0xff;
            let [_, _, x, y] = (number & 0xffff).to_be_bytes();
            let port = 16_384 + (number >> 16 & 0x3fff) as u16;
            let members = if electrode::internal::sys::PORTABLE {
                crate::platform::loopback_ports(members)?
            } else {
                (1..=members).map(|i| ([127, x, y, i], port).into()).collect()
            };
            // The counter can wrap, and another process may be bound to the wildcard address.
            match members.iter().try_for_each(|addr| UdpSocket::bind(addr).map(drop)) {
                Ok(()) => {
                    let mut group = Self::new(number, members);
                    group.set_durability(Durability::Memory);
                    return Ok(group);
                }
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.expect("every attempt failed"))
    }
}

impl From<ClusterConfig> for Group {
    fn from(config: ClusterConfig) -> Self {
        Self {
            config,
            state_bytes_max: None,
            loss_window: None,
            client_path: false,
            adaptive_sync: true,
            auto_recover: false,
            auto_bootstrap: false,
            joins: false,
            key_paths: KeyPaths::default(),
            listen_addresses: BTreeMap::new(),
        }
    }
}

impl Deref for Group {
    type Target = ClusterConfig;

    fn deref(&self) -> &ClusterConfig {
        &self.config
    }
}

impl DerefMut for Group {
    fn deref_mut(&mut self) -> &mut ClusterConfig {
        &mut self.config
    }
}
