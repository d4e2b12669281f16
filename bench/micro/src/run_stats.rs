//! Measures attached programs under real traffic with the kernel's accounting (`BPF_ENABLE_STATS`).
//!
//! `BPF_PROG_TEST_RUN` cannot measure a broadcast: the egress program recognises the datagram to clone by its
//! sending socket, and each test run uses a new socket. The accounting adds two clock readings per run, which
//! the results include.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

pub use electrode::Direction;
use electrode::Interface;
use electrode::fabric::Host;
use electrode::inspect::{self, AttachedTo};

/// A guard that keeps accounting enabled for all programs on the machine.
pub struct RunStats {
    _fd: OwnedFd,
}

impl RunStats {
    /// Enables accounting.
    pub fn enable() -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libbpf_sys::bpf_enable_stats(libbpf_sys::BPF_STATS_RUN_TIME) };
        Ok(Self { _fd: into_owned_fd(fd)? })
    }
}

/// A handle to an attached program.
pub struct AttachedProgram(OwnedFd);

/// A program's run-time counters. They advance only while accounting is enabled.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct RunCounters {
    /// The number of runs.
    pub count: u64,
    /// Their total duration.
    pub ns: u64,
}

impl RunCounters {
    /// Returns the increase since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self { count: self.count - before.count, ns: self.ns - before.ns }
    }

    /// Returns the mean duration of a run.
    pub fn ns_per_run(self) -> f64 {
        self.ns as f64 / self.count.max(1) as f64
    }
}

impl AttachedProgram {
    /// Finds the single tcx program in `direction` on the host's interface.
    pub fn find(host: &Host, direction: Direction) -> io::Result<Self> {
        let found = host.netns().run(|| inspect::on_interface(&Interface::find(host.addr(), None)?));
        let mut found = found.map_err(io::Error::other)?.map_err(io::Error::other)?;
        found.retain(|program| (program.hook, program.direction) == (AttachedTo::Tcx, direction));
        let [program] = &found[..] else {
            return Err(io::Error::other(format!("expected one program, found {}", found.len())));
        };
        libbpf_rs::Program::fd_from_id(program.program_id).map(Self).map_err(io::Error::other)
    }

    /// Returns the current counters.
    pub fn runs(&self) -> io::Result<RunCounters> {
        let mut info = libbpf_sys::bpf_prog_info::default();
        let mut bytes = size_of_val(&info) as u32;
        // SAFETY: the descriptor is open, and `bytes` is the size of `info`.
        let result =
            unsafe { libbpf_sys::bpf_prog_get_info_by_fd(self.0.as_raw_fd(), &raw mut info, &raw mut bytes) };
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }
        Ok(RunCounters { count: info.run_cnt, ns: info.run_time_ns })
    }
}

pub(crate) fn into_owned_fd(fd: i32) -> io::Result<OwnedFd> {
    if fd < 0 {
        return Err(io::Error::from_raw_os_error(-fd));
    }
    // SAFETY: the caller passes a newly created descriptor, which has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
