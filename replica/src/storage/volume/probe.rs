//! The system calls that try out a real volume.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::VolumeReport;
use crate::config::Durability;
use crate::storage::disk::{POOL_UNITS, SEGMENT_UNITS};
use crate::storage::files::UNIT_BYTES;
use crate::storage::layout;

impl VolumeReport {
    /// Writes and syncs a temporary file in `dir`. The directory may be in use.
    pub fn probe(dir: &Path) -> Self {
        let (started, written) = (Instant::now(), write_and_sync(dir));
        let sync_time = started.elapsed();
        // Some file systems report no size.
        let size = rustix::fs::statvfs(dir).ok().filter(|stat| stat.f_blocks > 0);
        let has_no_inode = size.as_ref().is_some_and(|stat| stat.f_files > 0 && stat.f_favail == 0);
        let free_bytes = size.map(|stat| crate::platform::free_bytes(dir, &stat));
        let volatile = crate::platform::volatile_file_system(dir);
        let report = Self::new(written, free_bytes, file_sizes(dir));
        let snapshot_age = snapshot_age(dir);
        Self { sync_time, volatile, snapshot_age, lacks_inodes: report.is_full && has_no_inode, ..report }
    }

    /// Returns a warning if a replica in `dir`, on which this is the report, would lack the space for new data.
    #[doc(hidden)]
    pub fn space_warning(&self, dir: &Path, durability: Durability) -> Option<String> {
        let free_bytes = self.free_bytes.filter(|_| durability != Durability::Memory)?;
        // A running replica holds its last segment and the free ones already.
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let segments =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(layout::SEGMENT_PREFIX));
        let log_bytes: u64 =
            segments.filter_map(|entry| entry.metadata().ok()).map(|it| it.blocks() * 512).sum();
        let held_bytes = ((POOL_UNITS + SEGMENT_UNITS) * UNIT_BYTES + self.log_bytes
            - self.last_segment_bytes)
            .saturating_sub(log_bytes);
        let needed_bytes =
            held_bytes + self.bytes_for_snapshot(self.snapshot_bytes, UNIT_BYTES) + UNIT_BYTES / 2;
        (free_bytes < needed_bytes).then(|| {
            format!(
                "the volume has too little space: {} MiB are free, but with durability `{durability}` a replica needs \
                 {} MiB for its log and its next snapshot, or it refuses new data and may not serve at all",
                free_bytes >> 20,
                needed_bytes.div_ceil(1 << 20)
            )
        })
    }

    /// Returns a warning if a replica in `dir` must recognise a new mount of its volume, but cannot.
    #[doc(hidden)]
    pub fn remount_warning(dir: &Path, durability: Durability) -> Option<&'static str> {
        (durability == Durability::Process && crate::platform::volatile_file_system(dir) == Some("overlay")).then_some(
            "the data directory is on an overlay file system, where the replica cannot tell that its volume was mounted again. \
             With durability `process`, the group can lose acknowledged writes without noticing: use a volume with ext4, XFS or F2FS",
        )
    }
}

fn file_sizes(dir: &Path) -> impl Iterator<Item = (String, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len())))
}

fn snapshot_age(dir: &Path) -> Option<Duration> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    let snapshots =
        entries.filter(|entry| layout::snapshot_number(&entry.file_name().to_string_lossy()).is_some());
    snapshots.filter_map(|entry| entry.metadata().ok()?.modified().ok()?.elapsed().ok()).max()
}

fn write_and_sync(dir: &Path) -> io::Result<()> {
    let path = dir.join(format!("probe-{}", std::process::id()));
    let mut file = electrode::internal::sys::files::create(&path)?;
    // The file loses its name at once, so that neither a crash nor a copy of the directory is likely to find it.
    fs::remove_file(&path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    file.write_all(&[0])?;
    file.sync_data()
}
