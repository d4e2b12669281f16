//! Listing, recovering and removing kernel logs that outlive their process ([`Endpoint::pin_log`](crate::Endpoint::pin_log)).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::Event;
use crate::error::{Error, Result};
use crate::types::{OpNumber, View};

/// The parent of the replicas' log directories, on the BPF file system that systemd mounts.
///
/// A container must bind-mount the host's BPF file system. One that is mounted inside the container is destroyed with it, and so
/// are the pinned logs.
pub const DIR: &str = "/sys/fs/bpf/electrode";

/// Returns whether a BPF file system is mounted at the parent of [`DIR`].
pub fn is_bpffs_mounted() -> bool {
    #[cfg(ebpf)]
    return Path::new(DIR).parent().is_some_and(crate::backend::ebpf::pinned_log::is_bpffs);
    #[cfg(not(ebpf))]
    false
}

/// Checks that a log can be pinned at `log`.
pub(crate) fn check(log: &Path) -> Result<()> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::pinned_log::check(log);
    #[cfg(not(ebpf))]
    {
        let _ = log;
        Ok(())
    }
}

/// A log in [`DIR`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PinnedLog {
    /// The log's directory, for [`take`] and [`remove`].
    pub path: PathBuf,
    /// Whether a process has the log open. An unused log holds ops that a stopped replica acknowledged and
    /// needs when it restarts.
    pub in_use: bool,
}

/// Lists the pinned logs on this host. Returns none if the caller may not read [`DIR`].
pub fn list() -> Result<Vec<PinnedLog>> {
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
        let in_use = crate::backend::ebpf::pinned_log::is_in_use(&path);
        #[cfg(not(ebpf))]
        let in_use = false;
        logs.push(PinnedLog { path, in_use });
    }
    logs.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(logs)
}

/// Freezes the previous incarnation's log, and delivers its ops after `from` as [`Event::Logged`].
///
/// `view` is that incarnation's last normal view, and `from` the last op that it persisted elsewhere. The
/// caller must ensure that its process has exited.
///
/// Returns `false` if the log is missing or does not continue at `from`. Acknowledged ops may then be lost.
pub fn take(log: &Path, from: OpNumber, view: View, f: &mut dyn FnMut(Event<'_>)) -> Result<bool> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::pinned_log::take(log, from, view, &mut |logged| f(logged.into()));
    #[cfg(not(ebpf))]
    {
        let _ = (log, from, view, f);
        Ok(false)
    }
}

/// Removes a log. A missing log is not an error.
pub fn remove(log: &Path) -> Result<()> {
    #[cfg(ebpf)]
    return crate::backend::ebpf::pinned_log::remove(log);
    #[cfg(not(ebpf))]
    {
        let _ = log;
        Ok(())
    }
}
