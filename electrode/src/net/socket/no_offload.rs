//! Replaces `control.rs` where the kernel has neither UDP GSO nor GRO.

use std::os::fd::RawFd;

#[doc(hidden)]
pub use crate::compat::udp_offload::*;

/// No control messages are exchanged.
#[derive(Copy, Clone, Default)]
pub struct Control(());

/// Callers must check [`PORTABLE`](crate::sys::PORTABLE) before they form a GSO batch.
pub fn set_segment_size(_: &mut libc::msghdr, _: &mut Control, _: u16) {
    unreachable!("this platform has no UDP GSO")
}

/// Does nothing.
pub fn attach_buffer(_: &mut libc::msghdr, _: &mut Control) {}

/// Returns `None`: every message is one datagram.
///
/// # Safety
///
/// Only the Linux variant has requirements.
pub unsafe fn segment_size(_: &libc::msghdr) -> Option<usize> {
    None
}

/// Returns `false`: GRO is not available.
pub fn set_gro(_: RawFd, _: bool) -> bool {
    false
}
