//! The code of the guard process, which removes clsact filters on behalf of its parent. It is forked from a
//! multi-threaded process whose locks may be held, so it must not allocate, lock, print or panic.

use std::os::fd::RawFd;

use crate::net::{FilterId, RawTc};
use crate::privileges;

/// A request from the owner, the process that forked the guard.
#[repr(C)]
#[derive(Copy, Clone, Default)]
pub(super) struct Request {
    /// A sequence number, by which the owner recognises late responses.
    pub(super) number: u64,
    kind: u32,
    filter: FilterId,
}

const MAKE_QDISC: u32 = 1;
const REGISTER: u32 = 2;
const REMOVE: u32 = 3;
const EXIT: u32 = 4;

impl Request {
    /// Creates the qdisc if it is missing.
    pub(super) const MAKE_QDISC: Self = Self { number: 0, kind: MAKE_QDISC, filter: FilterId::NONE };
    /// Stops the guard, which first removes its qdisc if that is unused.
    pub(super) const EXIT: Self = Self { number: 0, kind: EXIT, filter: FilterId::NONE };

    pub(super) fn register(filter: FilterId) -> Self {
        Self { number: 0, kind: REGISTER, filter }
    }

    pub(super) fn remove(filter: FilterId) -> Self {
        Self { number: 0, kind: REMOVE, filter }
    }
}

#[repr(C)]
#[derive(Copy, Clone, Default)]
pub(super) struct Response {
    /// The request's sequence number.
    pub(super) number: u64,
    /// The error number, or 0 on success.
    pub(super) errno: i32,
    /// Whether the request changed anything.
    pub(super) changed: u32,
}

/// The limit on registered filters. In practice, a process attaches far fewer to one interface.
const FILTERS_MAX: usize = 128;

struct State<'a> {
    tc: &'a mut RawTc,
    ifindex: u32,
    created_qdisc: bool,
    filters: [FilterId; FILTERS_MAX],
}

/// Exits the process when dropped, without running the destructors and exit handlers inherited from the owner.
struct ExitOnDrop;

impl Drop for ExitOnDrop {
    fn drop(&mut self) {
        // SAFETY: `_exit` has no preconditions.
        unsafe { libc::_exit(0) }
    }
}

/// The guard's main function.
pub(super) fn run(socket: RawFd, tc: &mut RawTc, ifindex: u32, shared_mappings: &[(usize, usize)]) -> ! {
    // An unexpected panic must not unwind into the owner's code.
    let exit = ExitOnDrop;
    let isolated = isolate(socket, tc.as_raw_fd(), shared_mappings);
    let mut state = State { tc, ifindex, created_qdisc: false, filters: [FilterId::NONE; FILTERS_MAX] };
    while isolated.is_ok() {
        let mut request = Request::default();
        // SAFETY: the pointer and the size describe `request`, for which any bytes are valid.
        let received = unsafe { libc::recv(socket, (&raw mut request).cast(), size_of::<Request>(), 0) };
        if received != size_of::<Request>() as isize {
            // The owner is gone.
            state.remove_all();
            break;
        }
        let response = match state.handle(request) {
            Ok(changed) => Response { number: request.number, errno: 0, changed: changed.into() },
            Err(errno) => Response { number: request.number, errno, changed: 0 },
        };
        // If the owner has exited, the next `recv` detects it.
        // SAFETY: the pointer and the size describe `response`, which is plain data.
        unsafe {
            libc::send(socket, (&raw const response).cast(), size_of::<Response>(), libc::MSG_NOSIGNAL)
        };
        if request.kind == EXIT {
            break;
        }
    }
    drop(exit);
    unreachable!()
}

/// Releases everything inherited from the owner, except the two sockets and CAP_NET_ADMIN.
fn isolate(socket: RawFd, tc: RawFd, shared_mappings: &[(usize, usize)]) -> Result<(), i32> {
    let (low, high) = (socket.min(tc) as libc::c_uint, socket.max(tc) as libc::c_uint);
    let between = (low.saturating_add(1), high.saturating_sub(1));
    let ranges =
        [low.checked_sub(1).map(|last| (0, last)), Some(between), Some((high.saturating_add(1), u32::MAX))];
    for (first, last) in ranges.into_iter().flatten().filter(|(first, last)| first <= last) {
        // SAFETY: the guard does not use the descriptors that it closes.
        if unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } != 0 {
            // Fail rather than keep an inherited BPF link open, which would keep its program attached.
            return Err(libc::EBADF);
        }
    }
    for &(start, bytes) in shared_mappings {
        // SAFETY: the range is a whole shared mapping, which the guard does not use.
        unsafe { libc::munmap(start as *mut libc::c_void, bytes) };
    }
    // Signals stay blocked, and the new session detaches the guard from the terminal.
    // SAFETY: the only pointers are to static strings.
    unsafe {
        libc::setsid();
        libc::chdir(c"/".as_ptr());
        libc::prctl(libc::PR_SET_NAME, c"elec-guard".as_ptr(), 0, 0, 0);
    }
    privileges::limit_to(privileges::NET_ADMIN.bit())
}

impl State<'_> {
    fn handle(&mut self, request: Request) -> Result<bool, i32> {
        match request.kind {
            MAKE_QDISC => {
                let created = self.tc.make_qdisc(self.ifindex)?;
                // The owner repeats this request if another tool removed the qdisc. The guard owns the qdisc
                // if any of the requests created it.
                self.created_qdisc |= created;
                Ok(created)
            }
            // A compromised owner must not affect other interfaces or unregistered filters.
            REGISTER if request.filter.ifindex == self.ifindex => {
                let free = self.filters.iter_mut().find(|f| **f == FilterId::NONE).ok_or(libc::ENOSPC)?;
                *free = request.filter;
                Ok(true)
            }
            REMOVE => {
                let known = self.filters.iter_mut().find(|f| **f == request.filter).ok_or(libc::ENOENT)?;
                let removed = self.tc.remove_filter(&request.filter)?;
                *known = FilterId::NONE;
                Ok(removed)
            }
            EXIT => self.remove_qdisc(),
            _ => Err(libc::EINVAL),
        }
    }

    fn remove_qdisc(&mut self) -> Result<bool, i32> {
        if self.created_qdisc { self.tc.remove_qdisc_if_empty(self.ifindex) } else { Ok(false) }
    }

    /// Removes all registered filters and the qdisc. Ignores errors, because the owner that would receive them has exited.
    fn remove_all(&mut self) {
        for filter in self.filters.iter().filter(|f| **f != FilterId::NONE) {
            let _ = self.tc.remove_filter(filter);
        }
        let _ = self.remove_qdisc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Direction;

    const IFINDEX: u32 = 1;

    fn filter(ifindex: u32) -> FilterId {
        FilterId::new(ifindex, Direction::Ingress, 1, 49152, 7)
    }

    /// This limits what a compromised owner can do through the guard.
    #[test]
    fn removes_only_registered_filters_of_its_interface() {
        let mut tc = RawTc::open().unwrap();
        let filters = [FilterId::NONE; FILTERS_MAX];
        let mut state = State { tc: &mut tc, ifindex: IFINDEX, created_qdisc: false, filters };
        assert_eq!(state.handle(Request::register(filter(IFINDEX + 1))), Err(libc::EINVAL));
        assert_eq!(state.handle(Request::remove(filter(IFINDEX + 1))), Err(libc::ENOENT));
        assert_eq!(state.handle(Request::remove(filter(IFINDEX))), Err(libc::ENOENT), "not registered");
        assert_eq!(state.handle(Request::register(filter(IFINDEX))), Ok(true));
        // The filter is registered but not attached, so removing it succeeds once and changes nothing.
        assert_eq!(state.handle(Request::remove(filter(IFINDEX))), Ok(false));
        assert_eq!(state.handle(Request::remove(filter(IFINDEX))), Err(libc::ENOENT));
        assert_eq!(state.handle(Request { kind: 9, ..Request::default() }), Err(libc::EINVAL));
        assert_eq!(state.handle(Request::EXIT), Ok(false), "the guard did not create the qdisc");
        for _ in 0..FILTERS_MAX {
            assert_eq!(state.handle(Request::register(filter(IFINDEX))), Ok(true));
        }
        assert_eq!(state.handle(Request::register(filter(IFINDEX))), Err(libc::ENOSPC));
    }
}
