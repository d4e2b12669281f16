//! Anonymous network namespaces, which exist only while they are referenced.
//!
//! The references are the descriptor in [`NetNs`], and the threads, processes and sockets in the namespace.
//! The kernel destroys it shortly after the last one is gone. In contrast, a named namespace (`ip netns`) is
//! a mount, which survives if its creator is killed.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;

use super::FabricError;

/// The path of the calling thread's namespace. `/proc/self` would refer to the main thread's namespace.
const THREAD_NETNS: &str = "/proc/thread-self/ns/net";

/// An open handle to a network namespace.
///
/// Dropping it releases the namespace. The kernel destroys the namespace and its links once there is no other
/// reference. The descriptor is close-on-exec, so children do not keep it by accident.
#[derive(Debug)]
pub struct NetNs {
    // Shared only with the commands that were passed to `confine`.
    file: Arc<OwnedFd>,
}

impl NetNs {
    /// Creates an empty namespace whose loopback interface is down. The calling thread does not enter it.
    pub fn new() -> Result<Self, FabricError> {
        on_thread("netns-new", Self::unshare_current_thread)
    }

    /// Opens the calling thread's namespace.
    pub fn current() -> Result<Self, FabricError> {
        Self::open(Path::new(THREAD_NETNS))
    }

    /// Opens the namespace at `path`, such as `/proc/<pid>/ns/net` or another process's [`NetNs::path`].
    pub fn open(path: &Path) -> Result<Self, FabricError> {
        let file =
            File::open(path).map_err(|e| FabricError::kernel(format!("open {}", path.display()), e))?;
        Ok(Self { file: Arc::new(file.into()) })
    }

    /// Moves the calling thread into a new namespace, and returns the namespace.
    ///
    /// Use this only on short-lived threads, because the thread's original namespace is not restored.
    pub(super) fn unshare_current_thread() -> Result<Self, FabricError> {
        // SAFETY: the call takes no pointers, and changes only the calling thread's network namespace.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(FabricError::kernel("create a network namespace", io::Error::last_os_error()));
        }
        Self::current()
    }

    /// Runs `work` on a new thread inside the namespace, and waits for it.
    ///
    /// A socket opened in `work` stays in the namespace wherever it is used later. A panic in `work` propagates to the caller.
    pub fn run<T, F>(&self, work: F) -> Result<T, FabricError>
    where
        F: FnOnce() -> T + Send,
        T: Send,
    {
        on_thread("netns-run", || {
            self.enter_current_thread()?;
            Ok(work())
        })
    }

    /// Moves the calling thread, and no other, into the namespace.
    ///
    /// Threads and processes that it starts afterwards inherit the namespace. To move a whole program, call
    /// this at the start of `main`.
    pub fn enter_current_thread(&self) -> Result<(), FabricError> {
        enter(self.file.as_fd()).map_err(|e| FabricError::kernel("enter a network namespace", e))
    }

    /// Returns a path for [`enter_path`] or `nsenter --net=`. The path is valid while this value lives.
    /// Opening it needs permission to read this process's `/proc/<pid>/fd`.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()))
    }

    /// Returns the namespace's inode number, as shown by `readlink /proc/<pid>/ns/net`.
    pub fn inode(&self) -> Result<u64, FabricError> {
        let to_error = |e| FabricError::kernel("inspect a network namespace", e);
        let file = File::from(self.file.try_clone().map_err(to_error)?);
        Ok(file.metadata().map_err(to_error)?.ino())
    }

    /// Returns a command that runs `program` inside the namespace and dies with this process. See [`NetNs::confine`].
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        self.confine(&mut command);
        command
    }

    /// Makes `command` start its process inside the namespace. The process gets SIGKILL when the thread
    /// that spawned it exits.
    ///
    /// **The signal depends on the thread, not the process** (`PR_SET_PDEATHSIG`). Spawn from the main
    /// thread, or from one that lives as long as the child should. A child that changes its credentials or
    /// executes a setuid program loses the signal. Do not set the user or group of the [`Command`], because
    /// they take effect before the child enters the namespace.
    ///
    /// The command holds the namespace open until it is dropped. The child shares its parent's mounts, so
    /// `/sys/class/net` shows the parent's interfaces. The child should use netlink or `/proc/net` instead.
    pub fn confine(&self, command: &mut Command) {
        let file = Arc::clone(&self.file);
        let parent = std::process::id();
        let pre_exec = move || {
            die_with_parent(parent)?;
            enter(file.as_fd())
        };
        // SAFETY: the closure calls only prctl, getppid and setns, which are async-signal-safe. It does not
        // allocate, not even to create an `io::Error` from an error number.
        unsafe { command.pre_exec(pre_exec) };
    }
}

impl AsFd for NetNs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Moves the calling thread into the namespace at `path`. This is meant for a child process that received a
/// [`NetNs::path`] from its parent. Call it before starting other threads.
pub fn enter_path(path: &Path) -> Result<(), FabricError> {
    NetNs::open(path)?.enter_current_thread()
}

/// Calls `setns`, and fails if the descriptor is not a network namespace. Async-signal-safe.
fn enter(namespace: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the call takes no pointers, and the borrowed descriptor is open.
    if unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Asks for SIGKILL when the thread that forked this process ends. Async-signal-safe.
fn die_with_parent(parent: u32) -> io::Result<()> {
    // SAFETY: PR_SET_PDEATHSIG takes a number, no pointer.
    if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong, 0, 0, 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // If the parent died before the `prctl` call, no signal will arrive, so fail instead.
    // SAFETY: `getppid` has no preconditions.
    if unsafe { libc::getppid() } as u32 != parent {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

/// Runs `work` on a scoped thread, so that it can switch namespaces without affecting the caller.
pub(super) fn on_thread<T, F>(name: &str, work: F) -> Result<T, FabricError>
where
    F: FnOnce() -> Result<T, FabricError> + Send,
    T: Send,
{
    thread::scope(|scope| {
        thread::Builder::new()
            .name(name.into())
            .spawn_scoped(scope, work)
            .map_err(|e| FabricError::kernel("start a thread", e))?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
