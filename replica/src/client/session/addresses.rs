//! Member addresses, shared by the sessions of a process.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// The addresses by member index, shared by all clones. Updates are rare, so they form an append-only list,
/// and borrowed slices stay valid without a lock.
#[derive(Clone, Debug)]
pub(super) struct Addresses(Arc<Entry>);

#[derive(Debug)]
struct Entry {
    members: Vec<SocketAddr>,
    next: OnceLock<Arc<Entry>>,
}

impl Addresses {
    pub(crate) fn new(members: Vec<SocketAddr>) -> Self {
        Self(Arc::new(Entry { members, next: OnceLock::new() }))
    }

    fn last(&self) -> &Entry {
        let mut last = &*self.0;
        while let Some(next) = last.next.get() {
            last = next;
        }
        last
    }

    pub(crate) fn get(&self) -> &[SocketAddr] {
        &self.last().members
    }

    pub(crate) fn set(&self, members: &[SocketAddr]) {
        while self.get() != members {
            // If a concurrent update wins, the next iteration appends after it.
            let _ =
                self.last().next.set(Arc::new(Entry { members: members.to_vec(), next: OnceLock::new() }));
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
