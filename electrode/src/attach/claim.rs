//! Shows other processes that the owner of a clsact filter is alive.
//!
//! The owner binds an abstract Unix socket address that contains the filter's handle. Such an address is exclusive
//! within a network namespace, and is released when its process dies. Unlike a search of /proc, this needs no
//! privileges, and works for an owner that is suspended or in another PID namespace.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Marks the handles of claimed filters. Older releases claim none, and let the kernel count handles from 1.
const CLAIMED: u32 = 1 << 30;

/// The exclusive right to a filter handle in this thread's network namespace. Dropping it gives the handle up.
pub(crate) struct FilterClaim {
    pub(super) handle: u32,
    _socket: UnixDatagram,
}

impl FilterClaim {
    /// Claims a random handle for a new filter.
    pub(super) fn new() -> io::Result<Self> {
        loop {
            match Self::bind(CLAIMED | (RandomState::new().hash_one(()) as u32 % CLAIMED)) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
    }

    /// Claims the handle of an existing filter. This succeeds only if its owner claimed it and has died.
    pub(crate) fn take_over(handle: u32) -> Option<Self> {
        (handle & CLAIMED != 0).then(|| Self::bind(handle).ok()).flatten()
    }

    fn bind(handle: u32) -> io::Result<Self> {
        let address = SocketAddr::from_abstract_name(format!("electrode-filter-{handle:x}"))?;
        Ok(Self { handle, _socket: UnixDatagram::bind_addr(&address)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_claims_and_filters_of_older_releases_are_never_taken_over() {
        let claim = FilterClaim::new().unwrap();
        assert!(FilterClaim::take_over(claim.handle).is_none());
        assert!(FilterClaim::take_over(claim.handle ^ 1).is_some());
        assert!(FilterClaim::take_over(1).is_none());
    }
}
