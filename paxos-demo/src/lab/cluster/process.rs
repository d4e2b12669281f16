//! One replica as a child process that cannot outlive its parent.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a signalled child may take to exit before it is killed.
const GRACE: Duration = Duration::from_millis(1500);
/// How much of a dead child's log an error shows.
const TAIL_BYTES: u64 = 2000;

/// A forked child holds this process's sockets until it calls exec. Spawning must therefore not overlap with
/// port probing, or a probed port would stay bound.
static SPAWN_LOCK: Mutex<()> = Mutex::new(());

pub(super) fn lock_spawning() -> MutexGuard<'static, ()> {
    SPAWN_LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens the log for appending. Refuses links and FIFOs, which another user could have placed in a shared directory.
fn log_file(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().create(true).append(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.nlink() == 1 {
        Ok(file)
    } else {
        Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "it is not a regular file, or has multiple hard links",
        ))
    }
}

/// A running child. Dropping it terminates and reaps the process.
#[derive(Debug)]
pub struct ReplicaProcess {
    child: Child,
    log: PathBuf,
}

impl ReplicaProcess {
    /// Starts `command` with its output appended to `log`.
    ///
    /// The child dies with the *thread* that calls this (`PR_SET_PDEATHSIG`), so call it from the main
    /// thread or from one that lives as long. It gets a process group of its own: Ctrl-C on the terminal
    /// reaches the parent alone, which then ends its children in order.
    pub fn spawn(mut command: Command, log: &Path) -> io::Result<Self> {
        let output = log_file(log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0);
        let parent = std::process::id();
        let set_death_signal = move || die_with_parent(parent);
        // SAFETY: between fork and exec only prctl and getppid are called, both async-signal-safe, and nothing
        // allocates.
        unsafe { command.pre_exec(set_death_signal) };
        let _spawn_guard = lock_spawning();
        Ok(Self { child: command.spawn()?, log: log.to_owned() })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status if the child has exited. Does not block.
    pub fn exited(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Returns the last lines of the child's output, for an error message.
    pub fn log_tail(&self) -> String {
        read_log_tail(&self.log)
    }

    /// Requests an immediate stop (SIGINT), without waiting.
    pub fn terminate(&self) {
        self.signal(libc::SIGINT);
    }

    /// Requests a graceful stop (SIGTERM), without waiting.
    pub fn request_graceful_stop(&self) {
        self.signal(libc::SIGTERM);
    }

    /// Stops the child gracefully, and kills it after `timeout`.
    pub fn stop_gracefully(&mut self, timeout: Duration) {
        self.request_graceful_stop();
        self.reap(Instant::now() + timeout);
    }

    fn signal(&self, signal: libc::c_int) {
        if let Ok(pid) = libc::pid_t::try_from(self.child.id()) {
            // SAFETY: kill takes no pointers. Callers signal only a child that has not been reaped, so the
            // PID has not been reused.
            unsafe { libc::kill(pid, signal) };
        }
    }

    /// Kills and reaps the child, to simulate a crash.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }

    /// Waits for the child to exit until `deadline`, then kills it.
    fn reap(&mut self, deadline: Instant) {
        while Instant::now() < deadline {
            match self.child.try_wait() {
                Ok(None) => std::thread::sleep(Duration::from_millis(5)),
                Ok(Some(_)) | Err(_) => return,
            }
        }
        let _ = self.kill();
    }
}

impl Drop for ReplicaProcess {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            self.terminate();
            self.reap(Instant::now() + GRACE);
        }
    }
}

/// Terminates several children concurrently.
pub fn end_all<'a>(processes: impl Iterator<Item = &'a mut ReplicaProcess>) {
    let mut running: Vec<_> = processes.filter_map(|p| p.exited().ok()?.is_none().then_some(p)).collect();
    running.iter().for_each(|process| process.terminate());
    let deadline = Instant::now() + GRACE;
    running.iter_mut().for_each(|process| process.reap(deadline));
}

/// Asks the kernel for SIGKILL when the thread that forked this process ends. Async-signal-safe.
fn die_with_parent(parent: u32) -> io::Result<()> {
    // SAFETY: PR_SET_PDEATHSIG takes a number, no pointer.
    if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong, 0, 0, 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // If the parent died before the `prctl` call, the kernel will never send the signal.
    // SAFETY: `getppid` takes no arguments and cannot fail.
    if unsafe { libc::getppid() } as u32 != parent {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

pub(super) fn read_log_tail(log: &Path) -> String {
    tail(log).unwrap_or_else(|error| format!("(no log: {error})"))
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let text = text.trim();
    Ok(if text.is_empty() { "(empty log)".to_owned() } else { text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, log: &Path) -> ReplicaProcess {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script);
        ReplicaProcess::spawn(command, log).unwrap()
    }

    fn alive(pid: u32) -> bool {
        Path::new(&format!("/proc/{pid}")).exists()
    }

    #[test]
    fn log_refuses_links_and_fifos() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, hard_link, fifo] =
            ["file", "link", "hard-link", "fifo"].map(|name| dir.path().join(name));
        drop(log_file(&file).unwrap());
        log_file(&file).expect("the log of an earlier start");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        log_file(&link).expect_err("a link");
        log_file(&fifo).expect_err("a pipe that nobody reads");
        std::fs::hard_link(&file, &hard_link).unwrap();
        log_file(&file).expect_err("a hard link");
    }

    #[test]
    fn dropped_child_is_reaped() {
        let dir = tempfile::tempdir().unwrap();
        let child = sh("exec sleep 600", &dir.path().join("log"));
        let pid = child.pid();
        assert!(alive(pid));
        drop(child);
        assert!(!alive(pid));
    }

    #[test]
    fn child_ignoring_sigint_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut child = sh("trap '' INT; echo ready; while :; do sleep 0.05; done", &log);
        while !child.log_tail().contains("ready") {
            assert!(child.exited().unwrap().is_none());
            std::thread::sleep(Duration::from_millis(2));
        }
        let pid = child.pid();
        end_all(std::iter::once(&mut child));
        assert!(!alive(pid));
    }

    #[test]
    fn output_of_exited_child_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = sh("echo out; echo because >&2; exit 3", &dir.path().join("log"));
        let status = child.child.wait().unwrap();
        assert_eq!(status.code(), Some(3));
        assert_eq!(child.log_tail(), "out\nbecause");
    }

    #[test]
    fn child_dies_with_spawning_thread() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut child = std::thread::spawn(move || sh("exec sleep 600", &log)).join().unwrap();
        let status = child.child.wait().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(libc::SIGKILL));
    }
}
