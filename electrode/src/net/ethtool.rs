//! Gets and sets device features with the `ethtool` ioctl.

use std::io;
use std::mem;
use std::os::fd::AsRawFd;

use socket2::{Domain, Socket, Type};

/// Gets the GRO setting.
pub(crate) const ETHTOOL_GGRO: u32 = 0x2b;

/// `struct ethtool_value` of linux/ethtool.h.
#[repr(C)]
struct EthtoolValue {
    command: u32,
    data: u32,
}

/// Runs an `ethtool_value` command on an interface in this thread's namespace.
pub(crate) fn ethtool(interface: &str, command: u32, data: u32) -> io::Result<u32> {
    // The socket only selects the namespace.
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    let mut value = EthtoolValue { command, data };
    // SAFETY: all zero is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    if interface.len() >= request.ifr_name.len() {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(interface.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    // SAFETY: `request` and `value` outlive the call, and the interface name is NUL-terminated. The commands
    // that we use access only an `ethtool_value`.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(value.data)
}

/// Returns whether the device may coalesce datagrams before TC programs see them. Assumes so if the query fails.
pub(crate) fn has_gro(name: &str) -> bool {
    ethtool(name, ETHTOOL_GGRO, 0).map_or(true, |on| on != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_device_is_assumed_to_have_gro() {
        assert!(has_gro("no-such-device"));
        assert!(has_gro("a-name-that-is-longer-than-any"));
    }

    #[test]
    fn loopback_reports_gro_setting() {
        assert!(ethtool("lo", ETHTOOL_GGRO, 0).is_ok());
    }
}
