//! The control messages for UDP GSO and GRO.

use std::os::fd::RawFd;

/// The buffer size for a control message that holds one integer.
const CONTROL_BYTES: usize = 24;

/// An aligned buffer for one control message.
#[repr(C, align(8))]
#[derive(Copy, Clone, Default)]
pub struct Control([u8; CONTROL_BYTES]);

/// Makes the message a GSO batch with segments of `segment` bytes (UDP_SEGMENT).
pub fn set_segment_size(header: &mut libc::msghdr, control: &mut Control, segment: u16) {
    attach_buffer(header, control);
    // SAFETY: `header` now points to `control`, which is aligned for a cmsghdr and large enough for two bytes of data.
    unsafe {
        let message = libc::CMSG_FIRSTHDR(header);
        (*message).cmsg_level = libc::SOL_UDP;
        (*message).cmsg_type = libc::UDP_SEGMENT;
        (*message).cmsg_len = libc::CMSG_LEN(size_of::<u16>() as u32) as _;
        libc::CMSG_DATA(message).cast::<u16>().write_unaligned(segment);
    }
}

/// Sets the message's TTL or IPv6 hop limit. A segment size that was set with `controls[0]` stays in effect.
pub(super) fn set_hop_limit(header: &mut libc::msghdr, controls: &mut [Control; 2], is_ipv6: bool, hops: u8) {
    let used = usize::from(!header.msg_control.is_null());
    let (level, kind) =
        if is_ipv6 { (libc::IPPROTO_IPV6, libc::IPV6_HOPLIMIT) } else { (libc::IPPROTO_IP, libc::IP_TTL) };
    // SAFETY: the arithmetic of CMSG_SPACE has no preconditions.
    let space = unsafe { libc::CMSG_SPACE(size_of::<libc::c_int>() as u32) } as usize;
    header.msg_control = controls.as_mut_ptr().cast();
    header.msg_controllen = ((used + 1) * space) as _;
    // SAFETY: either message takes `space` bytes, which keeps the alignment and is at most the size of a `Control`.
    unsafe {
        let message = header.msg_control.byte_add(used * space).cast::<libc::cmsghdr>();
        ((*message).cmsg_level, (*message).cmsg_type) = (level, kind);
        (*message).cmsg_len = libc::CMSG_LEN(size_of::<libc::c_int>() as u32) as _;
        libc::CMSG_DATA(message).cast::<libc::c_int>().write_unaligned(hops.into());
    }
}

/// Sets the message's control buffer.
pub fn attach_buffer(header: &mut libc::msghdr, control: &mut Control) {
    header.msg_control = (&raw mut control.0).cast();
    header.msg_controllen = CONTROL_BYTES as _;
}

/// Returns the segment size of a GRO batch, or `None` for a single datagram. The last segment may be shorter.
///
/// # Safety
///
/// A receive call must have filled in `header`, and its control buffer must still be valid.
pub unsafe fn segment_size(header: &libc::msghdr) -> Option<usize> {
    // SAFETY: the caller guarantees that the kernel has filled in the control buffer of `header` and its length.
    unsafe {
        let message = libc::CMSG_FIRSTHDR(header);
        let is_gro = !message.is_null()
            && (*message).cmsg_level == libc::SOL_UDP
            && (*message).cmsg_type == libc::UDP_GRO;
        is_gro
            .then(|| libc::CMSG_DATA(message).cast::<libc::c_int>().read_unaligned())
            .and_then(|bytes| usize::try_from(bytes).ok())
    }
}

/// Sets UDP_GRO (Linux 5.0), and returns whether that succeeded.
pub fn set_gro(fd: RawFd, enabled: bool) -> bool {
    crate::sys::socket::set_option(fd, libc::SOL_UDP, libc::UDP_GRO, i32::from(enabled)).is_ok()
}
