//! Attaches TC programs as filters on a clsact qdisc, for kernels that lack tcx (before 6.6).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use libbpf_sys::{bpf_tc_hook, bpf_tc_opts};

use super::claim::FilterClaim;
use super::guard::Guard;
use crate::libbpf::check;
use crate::net::{Direction, FilterId, QdiscLock};

/// Attaching is retried because tools that ignore our lock can remove the qdisc at any time.
const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The qdiscs that this process uses. The lock also serialises their creation and removal.
static QDISCS: Mutex<Vec<(InterfaceId, Weak<Qdisc>)>> = Mutex::new(Vec::new());

/// The inode of a network namespace, and the index of an interface in that namespace.
type InterfaceId = (u64, u32);

fn qdiscs() -> MutexGuard<'static, Vec<(InterfaceId, Weak<Qdisc>)>> {
    QDISCS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An interface's clsact qdisc, shared by all of this process's filters. Dropping it removes the qdisc if
/// this process created it and it is unused.
struct Qdisc {
    /// The helper process that removes the qdisc. It runs in the interface's network namespace, whereas this
    /// value may be dropped in another namespace, where the same index refers to a different interface.
    /// `None` only during `drop`.
    guard: Option<Guard>,
}

impl Qdisc {
    /// Returns the qdisc of an interface in this thread's namespace, creating it if necessary.
    fn get_or_create(registry: &mut Vec<(InterfaceId, Weak<Self>)>, ifindex: u32) -> io::Result<Arc<Self>> {
        let interface = (std::fs::metadata("/proc/thread-self/ns/net")?.ino(), ifindex);
        registry.retain(|(_, qdisc)| qdisc.strong_count() > 0);
        // Upgrade only the matching entry. Releasing the last reference to another one here would deadlock,
        // because its `drop` takes the same lock.
        if let Some(qdisc) =
            registry.iter().find(|(id, _)| *id == interface).and_then(|(_, qdisc)| qdisc.upgrade())
        {
            return Ok(qdisc);
        }
        let qdisc = Arc::new(Self { guard: Some(Guard::start(ifindex)?) });
        registry.push((interface, Arc::downgrade(&qdisc)));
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

/// An attached clsact filter, which is removed on drop.
pub(crate) struct Filter {
    qdisc: Arc<Qdisc>,
    filter_id: FilterId,
    _claim: FilterClaim,
}

impl Filter {
    pub(super) fn attach(program: BorrowedFd<'_>, ifindex: u32, direction: Direction) -> io::Result<Self> {
        let hook = bpf_tc_hook {
            sz: size_of::<bpf_tc_hook>(),
            ifindex: ifindex as i32,
            attach_point: match direction {
                Direction::Ingress => libbpf_sys::BPF_TC_INGRESS,
                Direction::Egress => libbpf_sys::BPF_TC_EGRESS,
            },
            ..Default::default()
        };
        let claim = FilterClaim::new()?;
        let (mut tries, mut retained_qdisc) = (1, None);
        let (qdisc, filter_id) = loop {
            // The qdisc must not be removed before the filter is attached. The mutex excludes other threads,
            // and `QdiscLock` excludes the helper processes that clean up after a crash. Both locks must be
            // released before `qdisc` can be dropped.
            let mut registry = qdiscs();
            let lock = QdiscLock::acquire(ifindex);
            let qdisc =
                retained_qdisc.take().map_or_else(|| Qdisc::get_or_create(&mut registry, ifindex), Ok)?;
            let attached = attach(program, &hook, claim.handle)
                .map(|(handle, priority, id)| FilterId::new(ifindex, direction, handle, priority, id))
                // Verify that the filter is attached. If the query fails, assume that it is.
                .and_then(|filter_id| {
                    if qdisc.guard().has_filter(filter_id).unwrap_or(true) {
                        Ok(filter_id)
                    } else {
                        Err(not_found())
                    }
                });
            drop((lock, registry));
            match attached {
                Ok(filter_id) => break (qdisc, filter_id),
                // The qdisc is missing. The error code depends on the kernel version.
                Err(e)
                    if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) && tries < ATTEMPTS =>
                {
                    tries += 1;
                    std::thread::sleep(RETRY_DELAY);
                    qdisc.guard().make_qdisc()?;
                    retained_qdisc = Some(qdisc);
                }
                Err(e) => return Err(e),
            }
        };
        let filter = Self { qdisc, filter_id, _claim: claim };
        // If registration fails, dropping `filter` detaches it.
        filter.qdisc.guard().register(filter_id)?;
        Ok(filter)
    }

    pub(super) fn is_detached(&self) -> bool {
        matches!(self.qdisc.guard().has_filter(self.filter_id), Ok(false))
    }
}

fn not_found() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOENT)
}

/// Returns the handle, the priority that the kernel chose, and the program's ID.
fn attach(program: BorrowedFd<'_>, hook: &bpf_tc_hook, handle: u32) -> io::Result<(u32, u32, u32)> {
    let mut opts = bpf_tc_opts {
        sz: size_of::<bpf_tc_opts>(),
        prog_fd: program.as_raw_fd(),
        handle,
        ..Default::default()
    };
    // SAFETY: the hook and the options are initialised and contain their sizes.
    check(unsafe { libbpf_sys::bpf_tc_attach(hook, &raw mut opts) })?;
    Ok((opts.handle, opts.priority, opts.prog_id))
}

impl Drop for Filter {
    fn drop(&mut self) {
        // `drop` cannot report an error.
        let _ = self.qdisc.guard().remove(self.filter_id);
    }
}
