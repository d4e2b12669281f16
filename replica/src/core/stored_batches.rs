//! Batches whose payloads stay on disk after a restart, so that a long log needs no memory beside the state.
//!
//! The log holds a placeholder of the right length for each of them. Code that needs the bytes calls
//! `StoredBatches::load`, which verifies them, because a device can return other bytes than it did at startup (D25).

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use electrode::internal::abi::JUMBO_BYTES_MAX;
use electrode::types::OpNumber;

use super::action::Fatal;
use super::log::LogEntry;

/// No batch consists of these bytes, so applying a placeholder by mistake fails.
static PLACEHOLDER: [u8; JUMBO_BYTES_MAX] = [0xff; JUMBO_BYTES_MAX];

/// Returns the placeholder for a payload, unless that has to stay in memory.
pub(crate) fn placeholder(payload: &[u8]) -> Option<Bytes> {
    // The log indexes its voter changes as they are appended.
    let may_leave = !payload.is_empty() && crate::wire::batch::voters(payload).is_none();
    PLACEHOLDER.get(..payload.len()).filter(|_| may_leave).map(Bytes::from_static)
}

#[inline]
pub(crate) fn is_placeholder(entry: &LogEntry) -> bool {
    entry.payload.as_ptr() == PLACEHOLDER.as_ptr()
}

/// The storage's side of [`StoredBatches`].
pub(crate) trait BatchSource: Debug + Send + Sync {
    /// Reads and verifies consecutive batches, which include the one that starts at `first`.
    fn read_around(&self, first: OpNumber) -> Result<Vec<LogEntry>, String>;

    /// Closes the files that hold only ops before `op`.
    fn release_before(&self, op: OpNumber);
}

/// Reads the payloads that a storage has left on disk. By default, there are none.
#[derive(Clone, Debug, Default)]
pub struct StoredBatches {
    source: Option<Arc<dyn BatchSource>>,
    /// The last op that the source holds.
    pub(crate) end: OpNumber,
    /// The last op in a file that the source does not keep open. A snapshot makes it unreadable.
    pub(crate) closed_end: OpNumber,
    released_before: OpNumber,
    /// The result of the last read.
    cache: Vec<LogEntry>,
}

impl StoredBatches {
    pub(crate) fn new(source: Arc<dyn BatchSource>, end: OpNumber, closed_end: OpNumber) -> Self {
        Self { source: Some(source), end, closed_end, ..Self::default() }
    }

    /// Returns `entry` with its real payload.
    #[inline]
    pub(crate) fn load<'a>(&mut self, entry: &'a LogEntry) -> Result<Cow<'a, LogEntry>, Fatal> {
        if is_placeholder(entry) { self.read(entry).map(Cow::Owned) } else { Ok(Cow::Borrowed(entry)) }
    }

    #[cold]
    fn read(&mut self, entry: &LogEntry) -> Result<LogEntry, Fatal> {
        let unreadable = |cause: String| Fatal::Halted {
            op: entry.first,
            reason: format!("this replica's own log cannot be read: {cause}"),
        };
        let find = |cache: &[LogEntry]| {
            let found = &cache[cache.binary_search_by_key(&entry.first, |other| other.first).ok()?];
            ((found.view, found.last) == (entry.view, entry.last)).then(|| found.clone())
        };
        if let Some(found) = find(&self.cache) {
            return Ok(found);
        }
        let source = self.source.as_ref().ok_or_else(|| unreadable("the storage no longer has it".into()))?;
        self.cache = source.read_around(entry.first).map_err(unreadable)?;
        find(&self.cache).ok_or_else(|| unreadable("the file holds another batch in its place".into()))
    }

    /// Lets the storage close the files that only the ops before `op` need.
    #[inline]
    pub(crate) fn release_before(&mut self, op: OpNumber) {
        if let Some(source) = self.source.as_ref().filter(|_| op > self.released_before) {
            source.release_before(op);
            self.released_before = op;
            if op > self.end {
                *self = Self::default();
            }
        }
    }
}
