//! The identity of a state machine, as data directories and snapshots record it.

/// The ID of a [`StateMachine`](crate::StateMachine) without a name. Such a machine may be a wrapper around any other machine.
pub(crate) const UNNAMED: &str = "custom";
/// The ID of an [`App`](crate::App) without a name.
const APP: &str = "app";
pub(crate) const NAME_BYTES_MAX: usize = 64;
/// The upper half of an application's snapshot tag.
const APP_MAGIC: u64 = u32::from_be_bytes(*b"eApp") as u64;
/// The upper half of a raw state machine's snapshot tag.
const RAW_MAGIC: u64 = u32::from_be_bytes(*b"eRaw") as u64;

pub(crate) fn of_app(name: &str) -> String {
    if name.is_empty() { APP.into() } else { format!("{APP}:{name}") }
}

pub(crate) fn is_app(id: &str) -> bool {
    id.split(':').next() == Some(APP)
}

/// Returns the name by which members and clients recognise the machine `id` (M18), unless it has none.
pub(crate) fn name_of(id: &str) -> Option<String> {
    let name = id.strip_prefix("app:").or(id.strip_prefix("disk:")).unwrap_or(id);
    (id != UNNAMED && id != APP).then(|| abbreviate(name)).flatten()
}

/// Shortens a name that would not fit a handshake or a status reply. Returns `None` for an empty one.
pub(crate) fn abbreviate(name: &str) -> Option<String> {
    match name.len() {
        0 => None,
        1..=NAME_BYTES_MAX => Some(name.into()),
        _ => {
            let start: String = name.chars().take(NAME_BYTES_MAX / 4 - 3).collect();
            Some(format!("{start}~{:08x}", crc32c::crc32c(name.as_bytes())))
        }
    }
}

/// Returns whether `recorded` is a default ID that the machine `id` may have used before it was given a name.
pub(crate) fn is_unnamed_predecessor(recorded: &str, id: &str) -> bool {
    recorded == UNNAMED || recorded == APP && is_app(id)
}

/// Returns the tag that identifies machine `id` in a snapshot. A machine without a digest stores it in the
/// digest field, which earlier releases ignore for such machines.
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

/// Returns whether a machine with the tag `own` may load a backup tagged `recorded`. A named machine may load
/// an unnamed machine's backup, but not the reverse.
pub(crate) fn may_load(recorded: u64, own: u64) -> bool {
    !is_tag(recorded) || recorded == own || Some(recorded) == snapshot_tag(APP) && is_app_tag(own)
}

/// Whether an older and a newer backup name different machines.
pub(crate) fn tags_conflict(old: u64, new: u64) -> bool {
    is_tag(new) && !may_load(old, new)
}

/// Returns whether the machine `id` may restore a snapshot with this tag. Named and unnamed applications
/// accept each other's snapshots, because both run during a rolling upgrade that adds the name.
pub(crate) fn accepts_tag(id: &str, tag: u64) -> bool {
    id == UNNAMED || id == APP || is_app(id) && [id, APP].map(snapshot_tag).contains(&Some(tag))
}
