//! Replaces `control.rs` where the kernel has neither UDP GSO nor GRO.

use std::os::fd::RawFd;

/// An empty placeholder for the control message buffer.
#[derive(Copy, Clone, Default)]
pub struct Control(());

/// Panics. Callers must not form GSO batches if [`PORTABLE`](crate::sys::PORTABLE) is true.
pub fn set_segment_size(_: &mut libc::msghdr, _: &mut Control, _: u16) {
    unreachable!("this platform has no UDP GSO")
}

/// Does nothing, because the hop limit only serves to control GRO.
pub(super) fn set_hop_limit(_: &mut libc::msghdr, _: &mut [Control; 2], _: bool, _: u8) {}

/// Does nothing.
pub fn attach_buffer(_: &mut libc::msghdr, _: &mut Control) {}

/// Returns `None`: every message is one datagram.
///
/// # Safety
///
/// There are no requirements. The function is `unsafe` only to match its counterpart in `control.rs`.
pub unsafe fn segment_size(_: &libc::msghdr) -> Option<usize> {
    None
}

/// Returns `false`: GRO is not available.
pub fn set_gro(_: RawFd, _: bool) -> bool {
    false
}
