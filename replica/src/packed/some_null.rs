//! Keeps `Some(None)` and `Some(())` apart from `None`, although MessagePack and JSON have only one null.
//!
//! The *plain* encoding writes null for all three, as every release has done. The *exact* encoding writes a MessagePack extension
//! for a null inside `Some`, and is otherwise the same. Requests and responses are plain, and fail if that would change them.
//! Snapshots that need it are exact from protocol version 4 on (M17).

mod de;
mod ser;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub(super) use self::de::{Input, Next};
pub(super) use self::ser::Tracker;

/// The type of the extension. Its two bytes are the number of `Some`s around the null, and the [`leading_options`] of the
/// outermost one's type.
const EXTENSION: u8 = b'S';

/// Returns how many `Option`s a type starts with.
///
/// A field with `deserialize_with` often supplies the outer `Some` itself, so that an absent field differs from null. It then
/// asks the decoder for one `Option` fewer than its encoder has written, and only the types show that.
pub(super) fn leading_options<T: ?Sized>() -> u8 {
    let option = std::any::type_name::<Option<()>>().trim_end_matches("()>");
    let mut name = std::any::type_name::<T>();
    std::iter::from_fn(|| name.strip_prefix(option).map(|rest| name = rest)).count() as u8
}

/// How a snapshot encodes a null inside `Some`.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotEncoding {
    /// Whether the group may have members that know only the plain encoding.
    pub is_plain_only: bool,
    /// Set once a snapshot has stored such a value as `None`.
    pub has_lost_some: Arc<AtomicBool>,
}

thread_local!(static CURRENT: RefCell<SnapshotEncoding> = RefCell::default());

impl SnapshotEncoding {
    /// Makes this the encoding of the snapshots that `take` starts. It is no argument of `StateMachine::image`, because
    /// an application may wrap a typed state machine in one of its own.
    pub(crate) fn apply_to<T>(self, take: impl FnOnce() -> T) -> T {
        let former = CURRENT.replace(self);
        let taken = take();
        CURRENT.set(former);
        taken
    }

    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(Self::clone)
    }
}
