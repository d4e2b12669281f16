//! Tries out whether a volume can keep the storage's promises (D27).

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use super::files::UNFINISHED;
use super::{ballast, disk};

/// The findings about the volume of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VolumeReport {
    /// Why a file cannot be created, written or synced. A lack of space is no failure while a ballast file reserves enough for a vote.
    pub failure: Option<String>,
    /// How long the write and its sync took.
    pub sync_time: Duration,
    /// The space that is left, if that is known.
    pub free_bytes: Option<u64>,
    /// The name of the file system, if its files end with the host's memory or with a container.
    pub volatile: Option<&'static str>,
    /// The files that somebody had deleted, and that have been stored again since the last report.
    pub restored: Vec<String>,
    /// The size of the newest snapshot.
    pub(crate) snapshot_bytes: u64,
    /// The size of the files that are not needed for long: recycled segments, and all other snapshots.
    pub(crate) transient_bytes: u64,
}

impl VolumeReport {
    /// Writes and syncs a temporary file in `dir`. The directory may be in use.
    pub fn probe(dir: &Path) -> Self {
        let (started, written) = (Instant::now(), write_and_sync(dir));
        let is_full =
            |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        let sync_time = started.elapsed();
        // Some file systems report no size.
        let size = rustix::fs::statvfs(dir).ok();
        let has_ballast = || dir.join(ballast::FILE).exists();
        Self {
            sync_time,
            free_bytes: match &written {
                Err(error) if is_full(error) => Some(0),
                _ => size
                    .filter(|stat| stat.f_blocks > 0)
                    .map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize)),
            },
            failure: written
                .err()
                .filter(|error| !(is_full(error) && has_ballast()))
                .map(|error| error.to_string()),
            volatile: crate::platform::volatile_file_system(dir),
            ..Self::default()
        }
        .with_files(file_sizes(dir))
    }

    /// Adds the findings about the directory's files, given their names and sizes.
    pub(crate) fn with_files(self, files: impl Iterator<Item = (String, u64)>) -> Self {
        let (mut newest, mut total) = ((None, 0), 0);
        for (name, bytes) in files {
            if let Some(number) = disk::snapshot_number(&name) {
                newest = newest.max((Some(number), bytes));
            } else if !name.strip_suffix(UNFINISHED).is_some_and(disk::is_state_file) {
                continue;
            }
            total += bytes;
        }
        Self { snapshot_bytes: newest.1, transient_bytes: total - newest.1, ..self }
    }
}

fn file_sizes(dir: &Path) -> impl Iterator<Item = (String, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len())))
}

fn write_and_sync(dir: &Path) -> io::Result<()> {
    let path = dir.join(format!("probe-{}", std::process::id()));
    let mut file = electrode::sys::files::create(&path)?;
    // The file loses its name at once, so that neither a crash nor a copy of the directory is likely to find it.
    fs::remove_file(&path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    file.write_all(&[0])?;
    file.sync_data()
}
