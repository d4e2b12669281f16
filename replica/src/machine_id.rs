//! The identity of a state machine, as data directories and snapshots record it.

/// A [`StateMachine`](crate::StateMachine) that does not name itself. It may wrap any other.
pub(crate) const UNNAMED: &str = "custom";
/// An [`App`](crate::App) that does not name itself.
const APP: &str = "app";
/// The upper half of a snapshot tag.
const TAG_MAGIC: u64 = u32::from_be_bytes(*b"eApp") as u64;

pub(crate) fn of_app(name: &str) -> String {
    if name.is_empty() { APP.into() } else { format!("{APP}:{name}") }
}

pub(crate) fn is_app(id: &str) -> bool {
    id.split(':').next() == Some(APP)
}

/// Whether `recorded` may be what the machine `id` was called before it had a name.
pub(crate) fn may_become(recorded: &str, id: &str) -> bool {
    recorded == UNNAMED || recorded == APP && is_app(id)
}

/// What the snapshots of an application hold in place of a digest. Earlier releases ignore that field for an application.
pub(crate) fn snapshot_tag(id: &str) -> Option<u64> {
    is_app(id).then(|| TAG_MAGIC << 32 | u64::from(crc32c::crc32c(id.as_bytes())))
}

pub(crate) fn is_snapshot_tag(word: u64) -> bool {
    word >> 32 == TAG_MAGIC
}

/// Whether the machine `id` may restore a snapshot with this tag. Members with and without a name meet in a rolling upgrade.
pub(crate) fn accepts_tag(id: &str, tag: u64) -> bool {
    id == UNNAMED || id == APP || is_app(id) && [id, APP].map(snapshot_tag).contains(&Some(tag))
}
