//! Describes whether a volume can keep the storage's promises (D27).

mod probe;

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::disk;
use super::files::UNFINISHED;
use crate::storage::layout;

/// An early snapshot must free at least this fraction of its own size.
pub(crate) const GAIN_DIVISOR: u64 = 4;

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
    /// The files that somebody had deleted or replaced, and that have been stored again since the last report.
    pub restored: Vec<String>,
    /// The new names of the files that had taken the place of files in use, since the last report.
    pub(crate) displaced: Vec<String>,
    /// Whether the trial write found no space.
    pub(crate) is_full: bool,
    /// Whether it is full because the file system has no free inode.
    #[doc(hidden)]
    pub lacks_inodes: bool,
    /// Whether it is full, and no ballast holds space for the metadata.
    pub(crate) lacks_ballast: bool,
    /// By how much the log's free segments exceed what it must hold. That is negative if it lacks some.
    pub(crate) log_surplus_bytes: i64,
    /// The size of the log, and of its last segment, which no snapshot frees.
    pub(crate) log_bytes: u64,
    pub(crate) last_segment_bytes: u64,
    /// The size of the newest snapshot.
    pub(crate) snapshot_bytes: u64,
    /// The age of the oldest snapshot file. After a start, that is the one which was loaded.
    pub(crate) snapshot_age: Option<Duration>,
    /// The size of the files that are not needed for long: all other snapshots, and unfinished metadata.
    pub(crate) transient_bytes: u64,
}

impl VolumeReport {
    /// Interprets the result of a trial write, given the free space and the names and sizes of the directory's files.
    pub(crate) fn new(
        written: io::Result<()>,
        free_bytes: Option<u64>,
        files: impl Iterator<Item = (String, u64)>,
    ) -> Self {
        let (mut newest, mut total, mut has_ballast) = ((None, 0), 0, false);
        let (mut log_bytes, mut last_segment) = (0, (String::new(), 0));
        for (name, bytes) in files {
            if layout::is_segment(&name) {
                (log_bytes, last_segment) = (log_bytes + bytes, last_segment.max((name, bytes)));
                continue;
            }
            has_ballast |= name == layout::BALLAST_FILE;
            if let Some(number) = layout::snapshot_number(&name) {
                newest = newest.max((Some(number), bytes));
            } else if !name
                .strip_suffix(UNFINISHED)
                .is_some_and(|name| layout::is_state_file(name) && !layout::is_segment(name))
            {
                continue;
            }
            total += bytes;
        }
        let error = written.err();
        let is_full = matches!(
            error.as_ref().map(io::Error::kind),
            Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        );
        Self {
            failure: error.filter(|_| !(is_full && has_ballast)).map(|error| error.to_string()),
            free_bytes: if is_full { Some(0) } else { free_bytes },
            is_full,
            lacks_ballast: is_full && !has_ballast,
            log_bytes,
            last_segment_bytes: last_segment.1,
            snapshot_bytes: newest.1,
            transient_bytes: total - newest.1,
            ..Self::default()
        }
    }

    /// Returns the free space that a member needs for its next snapshot. Deletions and refusals are logged too, and the
    /// snapshot must still fit when they have made it worthwhile. The log takes that space a segment at a time.
    pub(crate) fn bytes_for_snapshot(&self, snapshot_bytes: u64, unit_bytes: u64) -> u64 {
        let segment = disk::SEGMENT_UNITS * unit_bytes;
        snapshot_bytes + (snapshot_bytes / GAIN_DIVISOR + segment).saturating_sub(self.log_bytes) + segment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_makes_up_only_for_a_lack_of_space() {
        let report = |kind: ErrorKind, name: &str| {
            let report = VolumeReport::new(Err(kind.into()), Some(9), [(name.to_owned(), 1)].into_iter());
            (report.failure.is_some(), report.free_bytes)
        };
        assert_eq!(report(ErrorKind::QuotaExceeded, layout::BALLAST_FILE), (false, Some(0)));
        assert_eq!(report(ErrorKind::StorageFull, "other"), (true, Some(0)));
        assert_eq!(report(ErrorKind::ReadOnlyFilesystem, layout::BALLAST_FILE), (true, Some(9)));
    }
}
