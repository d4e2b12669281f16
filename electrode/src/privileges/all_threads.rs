//! Drops capabilities on all threads.
//!
//! A thread can change only its own capabilities, so each is sent a signal whose handler drops them. Scans of
//! /proc find the threads that remain privileged.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::{capability_error, limit_to};
use crate::error::{Error, Result};

const SCAN_INTERVAL: Duration = Duration::from_micros(200);
/// Success needs this many consecutive scans without a new or privileged thread.
const CLEAN_SCANS: u32 = 3;
/// How long to wait for a thread that is in an uninterruptible system call or blocks signals. Every thread
/// blocks them briefly while it starts.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum number of scans before timing out. On an overloaded machine, `TIMEOUT` can elapse while the
/// threads have hardly run.
const TIMEOUT_SCANS: u32 = 1000;

/// Serialises calls, because signal handlers are process-wide.
static LOCK: Mutex<()> = Mutex::new(());
/// The `errno` of a handler that failed, or 0.
static HANDLER_ERRNO: AtomicI32 = AtomicI32::new(0);

extern "C" fn on_signal(_: libc::c_int) {
    // The interrupted code may be about to read `errno`.
    // SAFETY: the pointer to this thread's `errno` is always valid.
    let errno = unsafe { *libc::__errno_location() };
    if let Err(error) = limit_to(0) {
        HANDLER_ERRNO.store(error, Ordering::Relaxed);
    }
    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}

/// A thread as /proc shows it.
struct Thread {
    id: i32,
    /// Whether the thread has a capability or could gain one through `exec`.
    privileged: bool,
    blocks_signal: bool,
    name: String,
}

pub(super) fn drop_all() -> Result<()> {
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    HANDLER_ERRNO.store(0, Ordering::Relaxed);
    // Threads spawned by this one inherit the empty sets from now on.
    limit_to(0).map_err(|errno| capability_error("drop all capabilities", errno))?;
    let signal = libc::SIGRTMAX();
    let previous_action = install_handler(signal, on_signal as *const () as libc::sighandler_t)?;
    // On failure the handler stays installed, because a pending signal would otherwise kill the process.
    signal_privileged_threads(signal)?;
    // SAFETY: `previous_action` was filled in by `sigaction`.
    unsafe { libc::sigaction(signal, &raw const previous_action, std::ptr::null_mut()) };
    Ok(())
}

fn install_handler(signal: libc::c_int, handler: libc::sighandler_t) -> Result<libc::sigaction> {
    // SAFETY: all-zero is a valid sigaction, filled in before use; the handler is async-signal-safe.
    let (previous_action, result) = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler;
        action.sa_flags = libc::SA_RESTART | libc::SA_ONSTACK;
        libc::sigemptyset(&raw mut action.sa_mask);
        let mut previous_action: libc::sigaction = std::mem::zeroed();
        let result = libc::sigaction(signal, &raw const action, &raw mut previous_action);
        (previous_action, result)
    };
    if result != 0 {
        return Err(Error::io("sigaction")(io::Error::last_os_error()));
    }
    Ok(previous_action)
}

fn signal_privileged_threads(signal: libc::c_int) -> Result<()> {
    let (started, mut signalled) = (Instant::now(), BTreeSet::new());
    // One scan is not enough: the listing can skip threads while others exit, and a thread may spawn a child
    // just before it is signalled. The threads in `clean` are unprivileged, and so are their future children.
    let (mut clean, mut clean_scans, mut scans) = (BTreeSet::new(), 0, 0);
    loop {
        let (threads, complete) = threads(signal)?;
        scans += 1;
        let in_time = started.elapsed() < TIMEOUT || scans < TIMEOUT_SCANS;
        let (privileged, unprivileged): (Vec<_>, Vec<_>) = threads.into_iter().partition(|t| t.privileged);
        let settled = complete && privileged.is_empty() && unprivileged.iter().all(|t| clean.contains(&t.id));
        clean_scans = if settled { clean_scans + 1 } else { 0 };
        if clean_scans == CLEAN_SCANS {
            return Ok(());
        }
        clean.extend(unprivileged.iter().map(|t| t.id));
        if privileged.is_empty() && !in_time {
            return Err(Error::Kernel {
                what: "drop all capabilities".into(),
                reason: "threads start and exit faster than they can be inspected".into(),
                hint: "drop capabilities before starting such threads".into(),
            });
        }
        for thread in &privileged {
            let stuck = |reason: &str| Error::Kernel {
                what: "drop all capabilities".into(),
                reason: format!("thread {} ({}) {reason}", thread.id, thread.name),
                hint: "drop capabilities before starting such threads".into(),
            };
            if !in_time {
                let blocked = "blocks SIGRTMAX, the signal that tells it to drop its capabilities";
                return Err(stuck(if thread.blocks_signal { blocked } else { "does not respond" }));
            }
            if signalled.insert(thread.id) {
                // An error means that the thread has exited.
                // SAFETY: the call takes no pointers.
                unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread.id, signal) };
            }
        }
        match HANDLER_ERRNO.load(Ordering::Relaxed) {
            0 => std::thread::sleep(SCAN_INTERVAL),
            errno => return Err(capability_error("drop all capabilities", errno)),
        }
    }
}

/// Returns this process's live threads, and whether the list is complete.
///
/// The directory listing silently stops at an exiting thread that has released its ID but is still in the
/// kernel's list. In a VM, such a thread can be preempted and hide all later threads for a while. The list
/// therefore counts as complete only if it matches the kernel's thread count and no listed thread has exited.
fn threads(signal: libc::c_int) -> Result<(Vec<Thread>, bool)> {
    let read = || -> io::Result<(Vec<Thread>, bool)> {
        let (mut threads, mut listed, mut vanished) = (Vec::new(), 0, false);
        for entry in fs::read_dir("/proc/self/task")? {
            let path: PathBuf = entry?.path();
            let Some(id) = path.file_name().and_then(|n| n.to_str()?.parse().ok()) else { continue };
            listed += 1;
            let Ok(status) = fs::read_to_string(path.join("status")) else {
                // The thread has exited since it was listed.
                vanished = true;
                continue;
            };
            match parse(id, &status, signal) {
                Some(thread) => threads.push(thread),
                // A main thread that has exited stays listed as a zombie, so it does not make the list incomplete.
                None if id == std::process::id() as i32 => {}
                // An exiting thread may have spawned a child that the listing missed.
                None => vanished = true,
            }
        }
        let kernel_count = thread_count(&fs::read_to_string("/proc/self/status")?);
        Ok((threads, !vanished && kernel_count == Some(listed)))
    };
    read().map_err(Error::io("reading /proc/self/task, to find all threads"))
}

fn thread_count(status: &str) -> Option<u64> {
    field(status, "Threads").and_then(|number| number.parse().ok())
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// Parses a thread's status file. Returns `None` if the thread has exited.
fn parse(id: i32, status: &str, signal: libc::c_int) -> Option<Thread> {
    let field = |name| field(status, name);
    let set = |name| field(name).and_then(|hex| u64::from_str_radix(hex, 16).ok());
    if field("State").is_some_and(|state| state.starts_with(['Z', 'X'])) {
        return None;
    }
    let unprivileged = ["CapInh", "CapPrm", "CapEff", "CapAmb"].into_iter().all(|name| set(name) == Some(0))
        && field("NoNewPrivs") == Some("1");
    Some(Thread {
        id,
        privileged: !unprivileged,
        blocks_signal: set("SigBlk").is_some_and(|blocked| blocked >> (signal - 1) & 1 == 1),
        name: field("Name").unwrap_or_default().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "Name:\tx\nState:\tS (sleeping)\nSigBlk:\t0000000000000000\nCapInh:\t0000000000000000\n\
        CapPrm:\t0000000000000000\nCapEff:\t0000000000000000\nCapBnd:\t000001ffffffffff\n\
        CapAmb:\t0000000000000000\nNoNewPrivs:\t1\n";

    #[test]
    fn any_capability_counts_as_privileged() {
        assert!(!parse(1, CLEAN, 64).unwrap().privileged);
        for name in ["CapInh", "CapPrm", "CapEff", "CapAmb"] {
            let kept = CLEAN.replace(&format!("{name}:\t0000"), &format!("{name}:\t0001"));
            assert!(parse(1, &kept, 64).unwrap().privileged, "{name}");
        }
        assert!(parse(1, &CLEAN.replace("NoNewPrivs:\t1", "NoNewPrivs:\t0"), 64).unwrap().privileged);
        assert!(parse(1, "", 64).unwrap().privileged, "an unreadable status counts as privileged");
        assert!(parse(1, &CLEAN.replace("S (sleeping)", "Z (zombie)"), 64).is_none());
    }

    #[test]
    fn thread_count_is_parsed() {
        assert_eq!(thread_count("Name:\tThreads: 9\nThreads:\t102\n"), Some(102));
        assert_eq!(thread_count("Name:\tx\n"), None);
    }

    #[test]
    fn blocked_signal_is_detected() {
        assert!(!parse(1, CLEAN, 64).unwrap().blocks_signal);
        let blocked = CLEAN.replace("SigBlk:\t0", "SigBlk:\t8");
        assert!(parse(1, &blocked, 64).unwrap().blocks_signal);
        assert!(!parse(1, &blocked, 63).unwrap().blocks_signal);
    }
}
