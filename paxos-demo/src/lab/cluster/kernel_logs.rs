//! Where the kernel's part of the replicas' logs outlives them, with durability `process`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use electrode::fabric::BpfFs;
use electrode::kept;
use electrode_replica::node::config::Durability;
use electrode_replica::storage::KernelLog;

use super::{Cluster, ClusterError, Spec};

/// For a replica to read its directory.
const PATIENCE: Duration = Duration::from_secs(30);

/// A place that outlives this process, too, if there is one and the directories stay.
#[derive(Debug)]
pub(super) enum KernelLogs {
    /// The machine's, or none is needed.
    Shared,
    /// One that ends with this process and its children.
    Own(BpfFs),
}

impl KernelLogs {
    pub(super) fn prepare(spec: &Spec) -> Result<Self, ClusterError> {
        // Logs outlive this process only where their directories do. Another user can hardly write to the machine's.
        let may_share = kept::has_place() && spec.user.is_none();
        if spec.durability != Durability::Process || (may_share && spec.data_dir.is_some()) {
            return Ok(Self::Shared);
        }
        match BpfFs::new() {
            Ok(own) => Ok(Self::Own(own)),
            // Over sockets none is needed.
            Err(error) if may_share || error.kind() == std::io::ErrorKind::PermissionDenied => {
                Ok(Self::Shared)
            }
            Err(error) => Err(ClusterError::system("mount a BPF file system")(error)),
        }
    }

    pub(super) fn path(&self) -> PathBuf {
        match self {
            Self::Shared => kept::DIR.into(),
            Self::Own(own) => own.path(),
        }
    }

    /// Removes what the replica in `dir` left, which will not start again.
    pub(super) fn forget(&self, dir: &Path) {
        // An own file system takes all with it in the end.
        if let (Err(error), Self::Shared) = (KernelLog::forget(dir, &self.path()), self) {
            eprintln!("warning: {error}; `elecctl detach --kept-logs` removes it");
        }
    }
}

impl Cluster {
    /// Where the kernel's logs end with this process and the directories stay, dead replicas are started once more: they take theirs.
    pub(super) fn revive_for_kernel_logs(&mut self) -> Result<(), ClusterError> {
        if !matches!(self.kernel_logs, KernelLogs::Own(_))
            || self.spec.data_dir.is_none()
            || !self.settings.is_kept()
        {
            return Ok(());
        }
        let dead: Vec<usize> = (0..self.spec.replicas).filter(|id| self.has_ended(*id)).collect();
        dead.iter().try_for_each(|id| self.spawn(*id))?;
        let since = Instant::now();
        for id in dead {
            while self.statuses(Duration::from_millis(50))?[id].is_none()
                && !self.has_ended(id)
                && since.elapsed() < PATIENCE
            {}
        }
        Ok(())
    }
}
