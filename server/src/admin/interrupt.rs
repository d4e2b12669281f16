//! Removes a command's temporary file when a signal ends the process.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Until the returned value is dropped, SIGINT, SIGTERM and SIGHUP remove `path`. They always end the process as usual.
pub(super) fn remove_on_signal(path: PathBuf) -> io::Result<Arc<PathBuf>> {
    let mut signals =
        Signals::new([SIGINT, SIGTERM, SIGHUP].into_iter().filter(|signal| !is_ignored(*signal)))?;
    let guard = Arc::new(path);
    let path: Weak<PathBuf> = Arc::downgrade(&guard);
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        if let Some(signal) = signals.forever().next() {
            path.upgrade().into_iter().for_each(|path| _ = std::fs::remove_file(&*path));
            _ = signal_hook::low_level::emulate_default_handler(signal);
            // The kernel applies no default action to PID 1.
            std::process::exit(128 + signal);
        }
    })?;
    Ok(guard)
}

/// `nohup` and a shell's background jobs ignore a signal on purpose.
fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeros is a valid `sigaction`, and without a new action the call only reads the current one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
