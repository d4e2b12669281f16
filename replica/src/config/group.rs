//! The group, as whoever starts a member or a client names it.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use electrode::abi::MEMBERS_MAX;

use super::hosts::{self, LookUp};
use super::{ClusterConfig, ConfigError, MemberSettings};

/// What members and clients of a group know of each other: the same for all of them. Its fields are those of
/// [`ClusterConfig`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    config: ClusterConfig,
    /// Of the member that is started with it.
    pub(crate) state_bytes_max: Option<u64>,
    pub(crate) loss_window: Option<Duration>,
}

impl Group {
    /// Group `number` of these members, by index, with defaults for everything else.
    pub fn new(number: u32, members: Vec<SocketAddr>) -> Self {
        ClusterConfig::new(number, members).into()
    }

    /// Reads a `cluster.toml`.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_with(path.as_ref(), &mut hosts::system)
    }

    pub(crate) fn load_with(path: &Path, look_up: &mut LookUp<'_>) -> Result<Self, ConfigError> {
        let (config, MemberSettings { state_bytes_max, loss_window }) =
            ClusterConfig::load_for_member(path, look_up)?;
        Ok(Self { config, state_bytes_max, loss_window })
    }

    /// So many members on this machine, in one process or in several, at loopback addresses that nobody else uses: no other
    /// process makes the same ones, so there is no race for ports. For tests and trials.
    pub fn loopback(members: u8) -> io::Result<Self> {
        static GROUPS: AtomicU32 = AtomicU32::new(0);
        if !(1..=MEMBERS_MAX).contains(&members.into()) {
            let reason = format!("{members} members; a group has 1 to {MEMBERS_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let mut refused = None;
        for _ in 0..256 {
            // 22 bits of a process id, 8 of a count: 16 in the address and 14 in the port, below those that the system gives away.
            let number = std::process::id() << 8 | GROUPS.fetch_add(1, Ordering::Relaxed) & 0xff;
            let [_, _, x, y] = (number & 0xffff).to_be_bytes();
            let port = 16_384 + (number >> 16 & 0x3fff) as u16;
            let members: Vec<SocketAddr> = (1..=members).map(|i| ([127, x, y, i], port).into()).collect();
            // A long-lived process may count round, and somebody may listen on every address.
            match members.iter().try_for_each(|addr| UdpSocket::bind(addr).map(drop)) {
                Ok(()) => return Ok(Self::new(number, members)),
                Err(error) => refused = Some(error),
            }
        }
        Err(refused.expect("tried and refused"))
    }
}

impl From<ClusterConfig> for Group {
    fn from(config: ClusterConfig) -> Self {
        Self { config, state_bytes_max: None, loss_window: None }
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
