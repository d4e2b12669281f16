//! Loads a trivial program to test whether BPF is permitted. Checking capabilities is not enough:
//! capabilities held in a user namespace do not permit it, and containers may filter the system call.

use std::fmt;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

use serde::Serialize;

/// The result of loading `return 0` as a TC program. If nothing else is missing, [`probe`](super::probe) then loads an
/// endpoint's programs too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Trial {
    /// Whether the program loaded.
    pub loads: bool,
    /// The error message, if it did not.
    pub error: Option<String>,
    /// The error number.
    pub errno: Option<i32>,
}

impl Trial {
    pub(super) fn from_result(result: io::Result<()>) -> Self {
        match result {
            Ok(()) => Self { loads: true, error: None, errno: None },
            Err(e) => Self { loads: false, error: Some(e.to_string()), errno: e.raw_os_error() },
        }
    }

    pub(super) fn hint(&self) -> &'static str {
        match self.errno {
            Some(libc::EPERM | libc::EACCES | libc::ENOSYS) if is_blocked_by_seccomp() => {
                "a seccomp filter blocks bpf(), as the default profile of podman and CRI-O does: allow that \
                 system call in the profile"
            }
            Some(libc::EPERM | libc::EACCES) => {
                "capabilities are missing or ineffective: they do not count in a user namespace, and \
                 containers may filter bpf(); run as root on the host, or in a privileged container"
            }
            Some(libc::ENOSYS) => "this kernel is built without bpf(): use one with CONFIG_BPF_SYSCALL",
            Some(libc::EINVAL) => "this kernel is built without TC programs: use one with CONFIG_NET_CLS_BPF",
            Some(libc::ENOMEM) => "the host or this control group is out of memory",
            _ => "see `dmesg` for details",
        }
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            None => f.write_str("loads"),
            Some(error) => write!(f, "is refused: {error}: {}", self.hint()),
        }
    }
}

/// Returns whether this thread has a seccomp filter, and even an unknown command fails with another error than EINVAL.
fn is_blocked_by_seccomp() -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    // SAFETY: the kernel reads no attributes, because their size is 0.
    unsafe { libc::syscall(libc::SYS_bpf, libc::c_int::MAX, std::ptr::null::<u8>(), 0) };
    io::Error::last_os_error().raw_os_error() != Some(libc::EINVAL) && status.contains("\nSeccomp:\t2")
}

const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_PROG_TYPE_SCHED_CLS: u32 = 3;

#[repr(C)]
struct Instruction {
    opcode: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

/// The leading fields of `union bpf_attr` for BPF_PROG_LOAD. The kernel treats the remaining fields as zero.
#[derive(Default)]
#[repr(C)]
struct LoadAttributes {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buffer: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
}

/// Loads and closes `r0 = 0; exit`. This uses the raw system call, so that it works without libbpf.
pub(super) fn load() -> Trial {
    let program = [
        Instruction { opcode: 0xb7, registers: 0, offset: 0, immediate: 0 },
        Instruction { opcode: 0x95, registers: 0, offset: 0, immediate: 0 },
    ];
    let mut name = [0; 16];
    name[..10].copy_from_slice(b"elec_trial");
    let attributes = LoadAttributes {
        program_type: BPF_PROG_TYPE_SCHED_CLS,
        instruction_count: program.len() as u32,
        instructions: program.as_ptr() as u64,
        license: c"Dual BSD/GPL".as_ptr() as u64,
        name,
        ..LoadAttributes::default()
    };
    // SAFETY: the attributes point to instructions and a string that outlive the call.
    let fd = unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const attributes, size_of::<LoadAttributes>())
    };
    if fd < 0 {
        return Trial::from_result(Err(io::Error::last_os_error()));
    }
    // SAFETY: the descriptor is new and has no other owner.
    drop(unsafe { OwnedFd::from_raw_fd(fd as i32) });
    Trial::from_result(Ok(()))
}

/// Loads and closes the programs of an endpoint with the default settings.
pub(super) fn load_endpoint_programs() -> Trial {
    #[cfg(ebpf)]
    if let Err(error) = crate::backend::ebpf::try_loading() {
        return Trial { loads: false, error: Some(error.to_string()), errno: None };
    }
    Trial::from_result(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_error_has_a_hint() {
        let refused = |errno| Trial::from_result(Err(io::Error::from_raw_os_error(errno))).to_string();
        assert!(refused(libc::EPERM).contains("run as root"), "{}", refused(libc::EPERM));
        assert!(refused(libc::ENOSYS).contains("CONFIG_BPF_SYSCALL"));
        assert_eq!(Trial::from_result(Ok(())).to_string(), "loads");
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn hint_names_a_seccomp_filter() {
        let hint = std::thread::spawn(|| {
            crate::sys::forbid_system_call(libc::SYS_bpf);
            load().hint()
        });
        assert!(hint.join().unwrap().contains("seccomp"));
    }

    #[test]
    fn attribute_layout_matches_kernel() {
        assert_eq!(size_of::<LoadAttributes>(), 64);
        assert_eq!(std::mem::offset_of!(LoadAttributes, name), 48);
        assert_eq!(size_of::<Instruction>(), 8);
    }

    /// Loading may fail only for lack of permission or BPF support. Any other error is a bug in the program or its attributes.
    #[test]
    fn trial_program_is_valid() {
        let trial = load();
        assert!(
            trial.loads || matches!(trial.errno, Some(libc::EPERM | libc::EACCES | libc::ENOSYS)),
            "{trial}"
        );
    }
}
