//! The BPF file system on which replicas with durability `process` pin their kernel logs, so that the logs
//! survive a crash of the process.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use electrode::fabric::BpfFs;
use electrode::pinned_log;
use electrode_replica::Durability;
use electrode_replica::internal::storage::KernelLog;

use super::{Cluster, ClusterError, Spec};

/// How long a replica may take to load its data directory.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The location of the pinned logs.
#[derive(Debug)]
pub(super) enum KernelLogs {
    /// The host's BPF file system. Also used if no log is pinned.
    Shared,
    /// A private mount, which disappears with this process and its children.
    Private(BpfFs),
}

impl KernelLogs {
    pub(super) fn prepare(spec: &Spec) -> Result<Self, ClusterError> {
        // The host's mount is needed only if the logs must outlive this process, which is when the data
        // directories do. Replicas that run as another user usually cannot write to that mount.
        let host_mount_usable = pinned_log::is_bpffs_mounted() && spec.user.is_none();
        if spec.durability != Durability::Process || (host_mount_usable && spec.data_dir.is_some()) {
            return Ok(Self::Shared);
        }
        match BpfFs::new() {
            Ok(mount) => Ok(Self::Private(mount)),
            // Without privileges, the replicas use the UDP backend and pin nothing.
            Err(error) if host_mount_usable || error.kind() == std::io::ErrorKind::PermissionDenied => {
                Ok(Self::Shared)
            }
            Err(error) => Err(ClusterError::system("mount a BPF file system")(error)),
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        match self {
            Self::Shared => pinned_log::DIR.into(),
            Self::Private(mount) => mount.path(),
        }
    }

    /// Removes the pinned log of the replica in `dir`, which will not start again.
    pub(super) fn remove(&self, dir: &Path) {
        // A private mount is removed as a whole later.
        if let (Err(error), Self::Shared) = (KernelLog::forget(dir, &self.path()), self) {
            eprintln!("warning: {error}; `elecctl detach --kept-logs` removes it");
        }
    }
}

impl Cluster {
    /// Restarts crashed replicas so that they save their pinned logs, if the mount is about to disappear but
    /// the data directories stay.
    pub(super) fn save_pinned_logs(&mut self) -> Result<(), ClusterError> {
        if !matches!(self.kernel_logs, KernelLogs::Private(_))
            || self.spec.data_dir.is_none()
            || !self.settings.is_committed()
        {
            return Ok(());
        }
        let dead: Vec<usize> = (0..self.spec.replicas).filter(|id| self.has_ended(*id)).collect();
        dead.iter().try_for_each(|id| self.spawn(*id))?;
        let started = Instant::now();
        for id in dead {
            while self.statuses(Duration::from_millis(50))?[id].is_none()
                && !self.has_ended(id)
                && started.elapsed() < START_TIMEOUT
            {}
        }
        Ok(())
    }
}
