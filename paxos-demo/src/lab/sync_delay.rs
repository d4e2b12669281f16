//! The replica's side of `bench --sync-us`.
//!
//! A deployed replica cannot enable the delay by accident: the server build lacks the option, no file or
//! environment variable sets it, and it is refused unless the data is on tmpfs.

use std::io;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use electrode_replica::internal::storage::RealFiles;

/// The hidden option of `replica`.
pub const OPTION: &str = "bench-sync-us";

// A doc comment would replace the help text of `replica`.
#[derive(Copy, Clone, Debug, Default, Args)]
pub struct SyncDelay {
    #[arg(long = OPTION, value_name = "US", hide = true, requires = "data_dir")]
    micros: Option<u32>,
}

impl SyncDelay {
    /// Returns how much longer each sync takes.
    pub fn duration(self) -> Duration {
        Duration::from_micros(self.micros.unwrap_or(0).into())
    }

    /// Delays this process's syncs if the option is present.
    pub(crate) fn apply(self, data_dir: Option<&Path>) -> io::Result<()> {
        let Some(dir) = self.micros.and(data_dir) else { return Ok(()) };
        if !matches!(rustix::fs::statfs(dir)?.f_type as _, libc::TMPFS_MAGIC) {
            return Err(io::Error::other(format!("{} is not on tmpfs", dir.display())));
        }
        RealFiles::delay_syncs(self.duration());
        Ok(())
    }
}
