//! Logs that outlive their process ([`Endpoint::keep_log`](crate::Endpoint::keep_log)): what the next life does with them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::Event;
use crate::error::{Error, Result};
use crate::types::{OpNumber, View};

/// Where replicas keep theirs, each in a directory of its own: on the BPF file system that every system with systemd has.
///
/// A container must bind-mount the host's BPF file system. One that is mounted inside the container is destroyed with it, and so
/// are the pinned logs.
pub const DIR: &str = "/sys/fs/bpf/electrode";

/// Whether [`DIR`] can be made: whether the machine has mounted a BPF file system there.
pub fn has_place() -> bool {
    #[cfg(ebpf)]
    return Path::new(DIR).parent().is_some_and(crate::backend::ebpf::kept::is_bpf);
    #[cfg(not(ebpf))]
    false
}

/// Checks that a log can be pinned at `log`.
pub(crate) fn check(log: &Path) -> Result<()> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::kept::check(log);
    #[cfg(not(ebpf))]
    {
        let _ = log;
        Ok(())
    }
}

/// A log in [`DIR`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct KeptLog {
    /// For [`take`] and [`remove`].
    pub path: PathBuf,
    /// A process logs to it. One that nobody uses is what a dead replica acknowledged, and waits for its next life.
    pub in_use: bool,
}

/// All that are kept on this machine, as far as the caller may look.
pub fn list() -> Result<Vec<KeptLog>> {
    let entries = match std::fs::read_dir(DIR) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(Vec::new());
        }
        entries => entries.map_err(Error::io("listing the pinned logs"))?,
    };
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry.map_err(Error::io("listing the pinned logs"))?.path();
        #[cfg(ebpf)]
        let in_use = crate::backend::ebpf::kept::is_in_use(&path);
        #[cfg(not(ebpf))]
        let in_use = false;
        logs.push(KeptLog { path, in_use });
    }
    logs.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(logs)
}

/// Hands over what the last life logged in `view`, its last normal one, after `from`, the last op that was kept elsewhere; as
/// [`Event::Logged`]. Nothing is acknowledged any more by what that life attached. The caller has seen to it that its process
/// is gone.
///
/// False if the log is not there, or not the continuation of what was kept: then nobody knows any more what was acknowledged.
pub fn take(log: &Path, from: OpNumber, view: View, f: &mut dyn FnMut(Event<'_>)) -> Result<bool> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::kept::take(log, from, view, &mut |logged| f(logged.into()));
    #[cfg(not(ebpf))]
    {
        let _ = (log, from, view, f);
        Ok(false)
    }
}

/// Removes a log. One that is not there is no error.
pub fn remove(log: &Path) -> Result<()> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::kept::remove(log);
    #[cfg(not(ebpf))]
    {
        let _ = log;
        Ok(())
    }
}
