//! Member addresses, shared by the sessions of a process.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The addresses by member index, shared by all clones. Updates are rare, so they form an append-only list,
/// and borrowed slices stay valid without a lock.
#[derive(Clone, Debug)]
pub(super) struct Addresses {
    first: Arc<Entry>,
    stays_on_loopback: bool,
    has_warned: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Entry {
    members: Vec<SocketAddr>,
    next: OnceLock<Arc<Entry>>,
}

/// Returns whether a datagram to `address` could reach the network. Clients send none to the unspecified address of an
/// unresolved name.
pub(super) fn leaves_loopback(address: &SocketAddr) -> bool {
    !address.ip().is_loopback() && !address.ip().is_unspecified()
}

impl Addresses {
    pub(crate) fn new(members: Vec<SocketAddr>) -> Self {
        Self {
            first: Arc::new(Entry { members, next: OnceLock::new() }),
            stays_on_loopback: false,
            has_warned: Arc::default(),
        }
    }

    /// Makes later updates treat a member beyond loopback like one whose name does not resolve.
    pub(super) fn stay_on_loopback(&mut self) {
        self.stays_on_loopback = true;
    }

    fn last(&self) -> &Entry {
        let mut last = &*self.first;
        while let Some(next) = last.next.get() {
            last = next;
        }
        last
    }

    pub(crate) fn get(&self) -> &[SocketAddr] {
        &self.last().members
    }

    pub(crate) fn set(&self, members: &[SocketAddr]) {
        let is_refused = |address: &SocketAddr| self.stays_on_loopback && leaves_loopback(address);
        let usable = members.iter().map(|&address| match address {
            _ if !is_refused(&address) => address,
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, address.port()).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, address.port()).into(),
        });
        if let Some(address) = members.iter().find(|address| is_refused(address))
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "a member is now at {address}, which is not on loopback. This client sends it nothing, because it has no \
                 client_key_file"
            );
        }
        while !self.get().iter().copied().eq(usable.clone()) {
            // If a concurrent update wins, the next iteration appends after it.
            let _ = self
                .last()
                .next
                .set(Arc::new(Entry { members: usable.clone().collect(), next: OnceLock::new() }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_see_updates() {
        let [old, new]: [Vec<SocketAddr>; 2] = [7100, 7200].map(|port| vec![([10, 0, 0, 1], port).into()]);
        let addresses = Addresses::new(old.clone());
        let (other, before) = (addresses.clone(), addresses.get());
        other.set(&new);
        assert_eq!((addresses.get(), before), (&new[..], &old[..]));
        other.set(&old);
        assert_eq!(addresses.get(), old);
    }
}
