//! The errors of creating and changing virtual hosts.

use std::io;

/// An error from creating or changing virtual hosts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FabricError {
    /// The process lacks a capability.
    #[error(
        "cannot {action}: not permitted. Virtual hosts need CAP_SYS_ADMIN and CAP_NET_ADMIN: run as root \
         (in a container, with --privileged)"
    )]
    NotPermitted {
        /// The action that failed.
        action: String,
    },

    /// The kernel does not know this kind of link.
    #[error(
        "cannot {action}: this kernel has no `{driver}` links. Try `modprobe {driver}`, or a kernel built with it"
    )]
    NoDriver {
        /// The action that failed.
        action: String,
        /// The kernel module that would provide it.
        driver: &'static str,
    },

    /// The kernel refused for another reason.
    #[error("cannot {action}: {cause}. {advice}")]
    Kernel {
        /// The action that failed.
        action: String,
        /// The underlying error.
        cause: io::Error,
        /// A suggested remedy.
        advice: &'static str,
    },

    /// A link did not come up in time.
    #[error("link of host {host} is not up after {waited_ms} ms. Is the machine overloaded?")]
    LinkNotUp {
        /// Index of the host.
        host: usize,
        /// The time spent waiting.
        waited_ms: u64,
    },

    /// The fault injection programs failed.
    #[error(transparent)]
    Faults(#[from] crate::Error),

    /// The configuration is invalid.
    #[error("fabric configuration: {0}")]
    Config(String),
}

impl FabricError {
    pub(super) fn kernel(action: impl Into<String>, cause: io::Error) -> Self {
        let action = action.into();
        match cause.raw_os_error() {
            Some(libc::EPERM) => Self::NotPermitted { action },
            errno => Self::Kernel { action, cause, advice: advice(errno) },
        }
    }

    /// As [`FabricError::kernel`], for a request that needs a link driver.
    pub(super) fn link(action: impl Into<String>, driver: &'static str, cause: io::Error) -> Self {
        match cause.raw_os_error() {
            Some(libc::EOPNOTSUPP) => Self::NoDriver { action: action.into(), driver },
            _ => Self::kernel(action, cause),
        }
    }
}

fn advice(errno: Option<i32>) -> &'static str {
    match errno {
        Some(libc::EMFILE | libc::ENFILE) => "Each host holds a file descriptor open: raise `ulimit -n`",
        Some(libc::ENOSPC | libc::EUSERS) => {
            "Too many namespaces: raise /proc/sys/user/max_net_namespaces, or stop the processes that \
             hold them"
        }
        Some(libc::ENOMEM | libc::ENOBUFS | libc::EAGAIN) => {
            "The kernel is out of memory or tasks: use fewer hosts"
        }
        Some(libc::EINVAL) => "The kernel may lack network namespaces (CONFIG_NET_NS) or refuse this MTU",
        Some(libc::EROFS) => "/proc/sys is read-only here: remount it writable, or run with --privileged",
        Some(libc::EACCES | libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL) => {
            "IPv6 may be disabled on this kernel (ipv6.disable=1): try IPv4"
        }
        Some(libc::ENOENT) => {
            "Check that /proc is mounted and that the process that held the namespace is still running"
        }
        _ => "See `dmesg` for details",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errno(number: i32) -> io::Error {
        io::Error::from_raw_os_error(number)
    }

    #[test]
    fn missing_capability_suggests_root() {
        let text = FabricError::kernel("create a network namespace", errno(libc::EPERM)).to_string();
        assert!(text.contains("create a network namespace"), "{text}");
        assert!(text.contains("run as root"), "{text}");
        assert!(text.contains("CAP_SYS_ADMIN"), "{text}");
    }

    #[test]
    fn missing_driver_names_the_module() {
        let error = FabricError::link("add port0", "veth", errno(libc::EOPNOTSUPP));
        assert!(matches!(error, FabricError::NoDriver { driver: "veth", .. }), "{error:?}");
        assert!(error.to_string().contains("modprobe veth"), "{error}");
        // Other errors are not reported as a missing driver.
        let error = FabricError::link("add port0", "veth", errno(libc::EPERM));
        assert!(matches!(error, FabricError::NotPermitted { .. }), "{error:?}");
    }

    #[test]
    fn other_errors_include_cause_and_advice() {
        let text = FabricError::kernel("create a network namespace", errno(libc::ENOSPC)).to_string();
        assert!(text.contains("max_net_namespaces"), "{text}");
        let text = FabricError::kernel("open x", errno(libc::EMFILE)).to_string();
        assert!(text.contains("ulimit -n") && text.contains("os error 24"), "{text}");
    }
}
