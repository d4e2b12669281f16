//! The bytes that stand in for a response that cannot be returned. An empty response would not do, because it is valid for a
//! byte-level state machine.

/// No MessagePack or JSON value starts with its first byte, so a typed client of an earlier release reports an error too.
const PREFIX: &[u8] = b"\xc1electrode: no response\xc1";

/// Stands in for a response that exceeds its size limit.
pub(crate) const TOO_LONG: &[u8] = PREFIX;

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
