//! A filter on a clsact qdisc, for kernels before tcx (6.6).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use libbpf_sys::{bpf_tc_hook, bpf_tc_opts};

use super::guard::Guard;
use crate::libbpf::check;
use crate::net::{Direction, FilterId, QdiscLock};

/// Attaching is retried because tools that ignore our lock can remove the qdisc at any time.
const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The qdiscs that this process uses; the lock also serialises making and removing them.
static QDISCS: Mutex<Vec<(InterfaceId, Weak<Qdisc>)>> = Mutex::new(Vec::new());

/// Inode of the network namespace, and the interface in it.
type InterfaceId = (u64, u32);

fn qdiscs() -> MutexGuard<'static, Vec<(InterfaceId, Weak<Qdisc>)>> {
    QDISCS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An interface's clsact qdisc, shared by all of this process's filters. Dropping it removes the qdisc if
/// this process created it and it is unused.
struct Qdisc {
    /// Runs in the interface's namespace. The last reference may be dropped in another one, where the index
    /// means a different interface. `None` only during `drop`.
    guard: Option<Guard>,
}

impl Qdisc {
    /// The qdisc of an interface in this thread's namespace.
    fn get_or_create(known: &mut Vec<(InterfaceId, Weak<Self>)>, ifindex: u32) -> io::Result<Arc<Self>> {
        let interface = (std::fs::metadata("/proc/thread-self/ns/net")?.ino(), ifindex);
        known.retain(|(_, qdisc)| qdisc.strong_count() > 0);
        // Upgrade only the matching entry. Releasing the last reference to another one here would deadlock,
        // because its `drop` takes the same lock.
        if let Some(qdisc) =
            known.iter().find(|(id, _)| *id == interface).and_then(|(_, qdisc)| qdisc.upgrade())
        {
            return Ok(qdisc);
        }
        let qdisc = Arc::new(Self { guard: Some(Guard::start(ifindex)?) });
        known.push((interface, Arc::downgrade(&qdisc)));
        Ok(qdisc)
    }

    fn guard(&self) -> &Guard {
        self.guard.as_ref().expect("only `drop` takes the guard")
    }
}

impl Drop for Qdisc {
    fn drop(&mut self) {
        let _lock = qdiscs();
        drop(self.guard.take());
    }
}

/// Our filter; dropping it removes it.
pub(crate) struct Filter {
    qdisc: Arc<Qdisc>,
    location: FilterId,
}

impl Filter {
    pub(super) fn attach(program: BorrowedFd<'_>, ifindex: u32, direction: Direction) -> io::Result<Self> {
        let hook = bpf_tc_hook {
            sz: size_of::<bpf_tc_hook>() as libbpf_sys::size_t,
            ifindex: ifindex as i32,
            attach_point: match direction {
                Direction::Ingress => libbpf_sys::BPF_TC_INGRESS,
                Direction::Egress => libbpf_sys::BPF_TC_EGRESS,
            },
            ..Default::default()
        };
        let (mut tries, mut held) = (1, None);
        let (qdisc, location) = loop {
            // The first lock keeps this process from removing the qdisc before the filter is attached, and
            // the second keeps out the guards of killed processes. Both must be released before `qdisc` can
            // be dropped.
            let mut known = qdiscs();
            let lock = QdiscLock::acquire(ifindex);
            let qdisc = held.take().map_or_else(|| Qdisc::get_or_create(&mut known, ifindex), Ok)?;
            let attached = attach(program, &hook)
                .map(|(handle, priority, id)| FilterId::new(ifindex, direction, handle, priority, id))
                // A failed query does not show that the filter is missing.
                .and_then(|location| {
                    if qdisc.guard().has_filter(location).unwrap_or(true) {
                        Ok(location)
                    } else {
                        Err(not_found())
                    }
                });
            drop((lock, known));
            match attached {
                Ok(location) => break (qdisc, location),
                // The qdisc is missing. The error code depends on the kernel version.
                Err(e)
                    if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) && tries < ATTEMPTS =>
                {
                    tries += 1;
                    std::thread::sleep(RETRY_DELAY);
                    qdisc.guard().make_qdisc()?;
                    held = Some(qdisc);
                }
                Err(e) => return Err(e),
            }
        };
        let filter = Self { qdisc, location };
        // If registration fails, dropping `filter` detaches it.
        filter.qdisc.guard().register(location)?;
        Ok(filter)
    }

    pub(super) fn is_detached(&self) -> bool {
        matches!(self.qdisc.guard().has_filter(self.location), Ok(false))
    }
}

fn not_found() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOENT)
}

/// Returns the handle and priority that the kernel chose, and the program's ID.
fn attach(program: BorrowedFd<'_>, hook: &bpf_tc_hook) -> io::Result<(u32, u32, u32)> {
    let mut opts = bpf_tc_opts {
        sz: size_of::<bpf_tc_opts>() as libbpf_sys::size_t,
        prog_fd: program.as_raw_fd(),
        ..Default::default()
    };
    // SAFETY: the hook and the options are initialised and contain their sizes.
    check(unsafe { libbpf_sys::bpf_tc_attach(hook, &raw mut opts) })?;
    Ok((opts.handle, opts.priority, opts.prog_id))
}

impl Drop for Filter {
    fn drop(&mut self) {
        // `drop` cannot report an error.
        let _ = self.qdisc.guard().remove(self.location);
    }
}
