//! The space that the log holds in advance: the rest of its last segment, and a pool of free segments (D23, D28).
//!
//! A free segment is an obsolete one that waits to be recycled, or an empty file whose blocks are allocated. Overwriting
//! a file allocates no blocks, so its sync commits no metadata. Keeping a file also frees no blocks, which on a full
//! volume would go to another program or to root. A free segment has the name of an unfinished file, so every
//! release ignores it and removes it at its next start.
//!
//! If the file system cannot allocate in advance, the free space that it reports stands in for the pool.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::{fmt, io};

use super::{Options, segment};
use crate::core::LogClaim;
use crate::platform::is_out_of_space;
use crate::storage::StorageError;
use crate::storage::files::{
    Access, BLOCK_BYTES, FileWriter, Files, UNFINISHED, UNIT_BYTES, allocate_beside, remove_in_order,
};
use crate::storage::layout;
use crate::util::lock;

/// The size of a segment, in [units](Files::space_unit_bytes).
pub(crate) const SEGMENT_UNITS: u64 = 4;
/// What the pool holds at least.
pub(crate) const POOL_UNITS: u64 = 2 * SEGMENT_UNITS;
/// What a member may still have to write once it has stopped appending: the leader's window, and a short fetched log.
const IN_FLIGHT_UNITS: u64 = 2;
/// The pool may always hold this many segments, which is twice the least log between two snapshots.
const SEGMENTS_MIN: u64 = 8;
/// The names of allocated files count from here, so that no segment has had them.
const FIRST_NUMBER: u64 = 900_000_000_000;

/// A handle to the space that a log holds. The housekeeper fills the pool, and the writer takes from it.
#[derive(Clone)]
#[doc(hidden)]
pub struct LogSpace(Arc<Shared>);

struct Shared {
    /// A job that hangs must not keep the directory locked.
    files: Weak<dyn Files>,
    segment_bytes: u64,
    /// 0 if the log allocates nothing in advance.
    unit_bytes: u64,
    /// The first segment that this process has written. Batches may still be read from the earlier ones (D25).
    first_recyclable: u64,
    pool: Mutex<Pool>,
    /// Counts the allocated files, and is locked during an allocation.
    allocations: Mutex<u64>,
    /// The bytes of all batches that were ever queued, and the value of that count at which the space is used up.
    queued_bytes: AtomicU64,
    full_at: AtomicU64,
    /// Whether the last attempt to fill the pool has run out of space.
    is_low: AtomicBool,
}

#[derive(Default)]
struct Pool {
    /// The names and sizes, in ascending order of size.
    files: Vec<(String, u64)>,
    /// What the pool must hold.
    target_bytes: u64,
    /// The unused space of the last segment.
    tail_bytes: u64,
    /// The bytes of all batches that were ever written.
    written_bytes: u64,
    /// The volume's free space, if the file system has failed to allocate for another reason than a lack of it.
    stand_in_bytes: Option<u64>,
    /// How many segments the log needs until the next snapshot.
    needed: u64,
    /// Whether the volume needs the space for other files.
    is_closed: bool,
}

pub(super) struct FreeSegment {
    pub(super) name: String,
    pub(super) file: Box<dyn FileWriter>,
    pub(super) bytes: u64,
    /// Whether it has old contents.
    pub(super) is_recycled: bool,
}

impl Pool {
    fn add(&mut self, name: String, bytes: u64) {
        self.files.insert(self.files.partition_point(|(_, other)| *other <= bytes), (name, bytes));
    }
}

impl LogSpace {
    pub(super) fn new(files: &Arc<dyn Files>, options: Options, first_recyclable: u64) -> Self {
        Self(Arc::new(Shared {
            files: Arc::downgrade(files),
            segment_bytes: options.segment_bytes_max.max(1),
            unit_bytes: files.space_unit_bytes(),
            first_recyclable,
            pool: Mutex::default(),
            allocations: Mutex::default(),
            queued_bytes: 0.into(),
            full_at: 0.into(),
            is_low: false.into(),
        }))
    }

    /// Changes the pool, and publishes how far the log can then grow.
    fn update<T>(&self, change: impl FnOnce(&mut Pool) -> T) -> T {
        let pool = &mut *lock(&self.0.pool);
        let result = change(pool);
        let held_bytes = pool.stand_in_bytes.unwrap_or(pool.tail_bytes + self.pool_bytes(pool));
        self.0.full_at.store(pool.written_bytes.saturating_add(held_bytes), Relaxed);
        result
    }

    fn pool_bytes(&self, pool: &Pool) -> u64 {
        pool.files.len() as u64 * self.0.segment_bytes
    }

    /// Returns how many more bytes of records can be queued.
    fn held_bytes(&self) -> u64 {
        self.0.full_at.load(Relaxed).saturating_sub(self.0.queued_bytes.load(Relaxed))
    }

    pub(crate) fn unit_bytes(&self) -> u64 {
        self.0.unit_bytes
    }

    /// Starts to hold space, also for what the kernel may have acknowledged while this process was not looking.
    pub(crate) fn hold(&self, kernel_log_bytes: u64) {
        let units = POOL_UNITS.max(IN_FLIGHT_UNITS + kernel_log_bytes.div_ceil(UNIT_BYTES));
        self.update(|pool| {
            pool.target_bytes = (units * self.unit_bytes()).next_multiple_of(self.0.segment_bytes)
        });
        self.refill();
    }

    /// Whether the log uses up the space that it holds, because the volume has no more.
    pub(crate) fn is_low(&self) -> bool {
        self.0.is_low.load(Relaxed)
    }

    /// Returns whether only the writes in flight still fit, so that the member must append nothing further.
    pub(crate) fn is_full(&self) -> bool {
        let is_short = || self.held_bytes() < IN_FLIGHT_UNITS * self.unit_bytes();
        if is_short() && !self.is_low() {
            // The writer, which normally does this, is far behind.
            self.refill();
        }
        self.is_low() && is_short()
    }

    /// Returns by how much the pool exceeds what it must hold. That is negative if it lacks something.
    pub(crate) fn surplus_bytes(&self) -> i64 {
        self.update(|pool| self.pool_bytes(pool) as i64 - pool.target_bytes as i64)
    }

    /// Forgets the free segments that somebody has deleted, and allocates those that are missing.
    pub(crate) fn check(&self) {
        let Some(files) = self.0.files.upgrade().filter(|files| files.check_path().is_ok()) else { return };
        for (name, _) in self.update(|pool| pool.files.clone()) {
            let is_deleted = files.id(&name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            let forget = |pool: &mut Pool| pool.files.extract_if(.., |(other, _)| *other == name).count() > 0;
            if is_deleted && self.update(forget) {
                // This closes the file, so that its blocks are freed.
                let _ = files.remove(&name);
            }
        }
        self.refill();
    }

    /// Allocates the free segments that are missing. Unlike a write, that may fail and be repeated (D5).
    pub(super) fn refill(&self) {
        let Ok(mut allocations) = self.0.allocations.try_lock() else { return };
        let (target_bytes, had_stand_in) =
            self.update(|pool| (pool.target_bytes, pool.stand_in_bytes.is_some()));
        let is_short = || self.update(|pool| self.pool_bytes(pool)).min(self.held_bytes()) < target_bytes;
        let mut result =
            if had_stand_in { self.allocate(&mut allocations, self.0.segment_bytes) } else { Ok(()) };
        while result.is_ok() && is_short() {
            result = self.allocate(&mut allocations, self.0.segment_bytes);
        }
        let has_stand_in = result.as_ref().is_err_and(|error| had_stand_in || !is_out_of_space(error));
        let free_bytes = || self.0.files.upgrade().and_then(|files| files.free_bytes()).unwrap_or(u64::MAX);
        let stand_in_bytes = has_stand_in.then(free_bytes);
        self.update(|pool| pool.stand_in_bytes = stand_in_bytes);
        self.0.is_low.store(stand_in_bytes.map_or(result.is_err(), |bytes| bytes < target_bytes), Relaxed);
    }

    /// Adds an empty file to the pool. It leaves a unit of the volume free, for a small snapshot.
    fn allocate(&self, allocations: &mut u64, bytes: u64) -> io::Result<()> {
        let files = self.0.files.upgrade().ok_or(io::ErrorKind::NotFound)?;
        files.check_path()?;
        *allocations += 1;
        let name = layout::segment_name(FIRST_NUMBER + *allocations) + UNFINISHED;
        let allocated = files
            .create(&name)
            .and_then(|mut file| allocate_beside(&*files, &mut *file, 0..bytes, self.unit_bytes()));
        match allocated {
            Ok(()) => self.update(|pool| {
                pool.stand_in_bytes = None;
                pool.add(name, bytes);
            }),
            // A failed allocation can keep a part of the space.
            Err(_) => _ = files.remove(&name),
        }
        allocated
    }

    /// Records that a batch of this size was queued. Only one thread calls this.
    pub(super) fn on_queued(&self, bytes: u64) {
        self.0.queued_bytes.store(self.0.queued_bytes.load(Relaxed) + bytes, Relaxed);
    }

    /// Records that queued batches of this size were written, and what is then left of the last segment.
    pub(super) fn on_written(&self, bytes: u64, tail_bytes: u64) {
        self.update(|pool| {
            (pool.written_bytes, pool.tail_bytes) = (pool.written_bytes + bytes, tail_bytes);
            pool.stand_in_bytes = pool.stand_in_bytes.map(|free| free.saturating_sub(bytes));
        });
    }

    /// Sets the size of the snapshot, which the log will reach before the next one.
    pub(super) fn set_snapshot_bytes(&self, bytes: u64) {
        self.update(|pool| pool.needed = bytes.div_ceil(self.0.segment_bytes));
    }

    /// Stops or resumes keeping more files than the log must hold. Returns those that the caller must remove.
    pub(super) fn set_closed(&self, is_closed: bool) -> Vec<String> {
        self.update(|pool| {
            pool.is_closed = is_closed;
            let surplus_bytes =
                if is_closed { self.pool_bytes(pool).saturating_sub(pool.target_bytes) } else { 0 };
            pool.files
                .drain(..(surplus_bytes / self.0.segment_bytes) as usize)
                .map(|(name, _)| name)
                .collect()
        })
    }

    /// Adds obsolete segments to the pool while it has room, and removes all other files. A crash leaves a suffix of
    /// `names`. Each rename is durable before the file can be overwritten.
    pub(super) fn retire(&self, files: &dyn Files, names: &[String]) -> Result<(), StorageError> {
        for name in names {
            let is_wanted = layout::segment_number(name) >= Some(self.0.first_recyclable) && self.has_room();
            let length =
                is_wanted.then(|| files.open_reader(name).and_then(|file| file.length()).ok()).flatten();
            let free_name = format!("{name}{UNFINISHED}");
            // A segment that has ended early is too short.
            if let Some(length) = length.filter(|length| *length >= self.0.segment_bytes) {
                match files.rename(name, &free_name) {
                    Err(error) if is_out_of_space(&error) => {}
                    renamed => {
                        let synced = renamed.and_then(|()| files.sync_dir());
                        synced.map_err(StorageError::io("renaming", files.path(name)))?;
                        self.update(|pool| pool.add(free_name, length));
                        continue;
                    }
                }
            }
            match remove_in_order(files, std::slice::from_ref(name)) {
                // The operator may delete free segments.
                Err(StorageError::Io { source, .. })
                    if source.kind() == io::ErrorKind::NotFound && name.ends_with(UNFINISHED) => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.update(|pool| {
            // The log also grows while a snapshot is being written.
            let spare_segments =
                if pool.is_closed { 0 } else { SEGMENTS_MIN.max(pool.needed.saturating_mul(2)) };
            self.pool_bytes(pool) < pool.target_bytes + spare_segments.saturating_mul(self.0.segment_bytes)
        })
    }

    /// Returns whether the next segment can take records of this size without further space.
    pub(super) fn has_segment_for(&self, bytes: u64) -> bool {
        self.update(|pool| {
            pool.files.last().is_some_and(|(_, size)| *size >= bytes + segment::HEADER_BYTES as u64)
        })
    }

    /// Opens the largest free segment. Returns `None` if the caller must create a file instead.
    pub(super) fn take(
        &self,
        files: &dyn Files,
        access: Access,
    ) -> Result<Option<FreeSegment>, StorageError> {
        let pop = |pool: &mut Pool| pool.files.pop().inspect(|_| pool.tail_bytes += self.0.segment_bytes);
        while let Some((name, bytes)) = self.update(pop) {
            match files.reopen(&name, access) {
                Ok(file) => {
                    let is_recycled =
                        layout::segment_number(name.trim_end_matches(UNFINISHED)) < Some(FIRST_NUMBER);
                    return Ok(Some(FreeSegment { name, file, bytes, is_recycled }));
                }
                Err(error)
                    if [io::ErrorKind::NotFound, io::ErrorKind::Unsupported].contains(&error.kind()) =>
                {
                    self.retire(files, &[name])?;
                }
                Err(error) => return Err(StorageError::io("opening", files.path(&name))(error)),
            }
        }
        Ok(None)
    }
}

impl LogClaim for LogSpace {
    /// A fetched log is written to one segment, so a long one gets a file of its own size.
    fn claim(&self, bytes: u64) -> bool {
        let (unit_bytes, file_bytes) = (self.unit_bytes(), bytes + 2 * BLOCK_BYTES as u64);
        let is_held = self.has_segment_for(file_bytes)
            && self.held_bytes() >= bytes.min(self.0.segment_bytes) + IN_FLIGHT_UNITS * unit_bytes;
        if bytes <= unit_bytes || is_held {
            return true;
        }
        let file_bytes = self.0.segment_bytes.max(file_bytes + segment::HEADER_BYTES as u64);
        !self.allocate(&mut lock(&self.0.allocations), file_bytes).is_err_and(|error| is_out_of_space(&error))
    }
}

impl fmt::Debug for LogSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogSpace").field("held_bytes", &self.held_bytes()).finish_non_exhaustive()
    }
}
