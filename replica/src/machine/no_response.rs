//! The bytes that stand in for a response that cannot be returned. An empty response would not do, because it is valid for a
//! byte-level state machine.

/// No MessagePack or JSON value starts with its first byte, so a typed client of an earlier release reports an error too.
const PREFIX: &[u8] = b"\xc1electrode: no response\xc1";

/// Stands in for a write's response that exceeds its size limit.
pub(crate) const TOO_LONG: &[u8] = PREFIX;

/// Follows the prefix, before the size of a read's response. No response that an encoding has changed starts with it.
const SIZE_MARKER: &[u8] = b"\xc1";

/// Stands in for a read's response of `bytes`, which exceeds the limit.
pub(crate) fn read_too_long(bytes: usize) -> Vec<u8> {
    [PREFIX, SIZE_MARKER, &(bytes as u64).to_le_bytes()].concat()
}

/// Returns the size that [`read_too_long`] has recorded, given the result of [`replaced`].
pub(crate) fn read_bytes(replaced: &[u8]) -> Option<usize> {
    u64::from_le_bytes(replaced.strip_prefix(SIZE_MARKER)?.try_into().ok()?).try_into().ok()
}

/// Stands in for a response that its encoding has changed.
pub(crate) fn instead_of(changed: &[u8]) -> Vec<u8> {
    [PREFIX, changed].concat()
}

/// If `response` is a stand-in, returns what release 0.1.6 responds, which the divergence check therefore hashes. That is
/// empty for [`TOO_LONG`].
#[inline]
pub(crate) fn replaced(response: &[u8]) -> Option<&[u8]> {
    response.strip_prefix(PREFIX)
}
