//! Identifies, from its header, the kind of state machine that wrote a snapshot or backup.

use std::io::Read;

use zerocopy::{FromZeros, IntoBytes};

use super::{Header, MAGIC};
use crate::machine_id;

/// The kind of state machine that wrote a snapshot.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The key-value store of `paxos-demo`.
    Store,
    /// An [`App`](crate::App).
    App,
    /// A raw state machine, or an application on an earlier release. The store never writes this format.
    NotStore,
    /// The header does not identify the state machine.
    Unknown,
}

impl Origin {
    /// Reads the header of a snapshot. Returns `None` if there is none.
    pub fn read(mut snapshot: impl Read) -> Option<Self> {
        let mut header = Header::new_zeroed();
        snapshot.read_exact(header.as_mut_bytes()).ok()?;
        (header.magic == MAGIC).then(|| header.origin())
    }
}

impl Header {
    pub(super) fn origin(&self) -> Origin {
        if self.has_item_count() {
            Origin::Store
        } else if machine_id::is_app_tag(self.digest_or_machine_tag.get()) {
            Origin::App
        } else if self.image_version.get() == 0 {
            Origin::NotStore
        } else {
            Origin::Unknown
        }
    }
}
