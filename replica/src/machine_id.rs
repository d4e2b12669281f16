//! The identity of a state machine, as data directories and snapshots record it.

/// A [`StateMachine`](crate::StateMachine) that does not name itself. It may wrap any other.
pub(crate) const UNNAMED: &str = "custom";
/// An [`App`](crate::App) that does not name itself.
const APP: &str = "app";
/// The upper half of an application's snapshot tag.
const APP_MAGIC: u64 = u32::from_be_bytes(*b"eApp") as u64;
/// The same for a raw state machine.
const RAW_MAGIC: u64 = u32::from_be_bytes(*b"eRaw") as u64;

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

/// Returns the tag that snapshots store in the digest field if the machine has no digest. Earlier releases
/// then ignore that field.
pub(crate) fn snapshot_tag(id: &str) -> Option<u64> {
    let magic = if is_app(id) { APP_MAGIC } else { RAW_MAGIC };
    (id != UNNAMED).then(|| magic << 32 | u64::from(crc32c::crc32c(id.as_bytes())))
}

pub(crate) fn is_app_tag(word: u64) -> bool {
    word >> 32 == APP_MAGIC
}

pub(crate) fn is_tag(word: u64) -> bool {
    is_app_tag(word) || word >> 32 == RAW_MAGIC
}

/// Whether a machine with the tag `own` may load a backup that holds `recorded`. As with a directory, a name can only be added.
pub(crate) fn may_load(recorded: u64, own: u64) -> bool {
    !is_tag(recorded) || recorded == own || Some(recorded) == snapshot_tag(APP) && is_app_tag(own)
}

/// Whether an older and a newer backup name different machines.
pub(crate) fn tags_conflict(old: u64, new: u64) -> bool {
    is_tag(new) && !may_load(old, new)
}

/// Whether the machine `id` may restore a snapshot with this tag. Members with and without a name meet in a rolling upgrade.
pub(crate) fn accepts_tag(id: &str, tag: u64) -> bool {
    id == UNNAMED || id == APP || is_app(id) && [id, APP].map(snapshot_tag).contains(&Some(tag))
}
