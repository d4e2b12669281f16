//! A replicated table with optimistic transactions.
//!
//! A read returns a row with its version, and the kernel read cache may serve it. A commit carries the
//! versions of its read set and takes one consensus round.

use std::collections::BTreeMap;

use electrode_replica::{App, At, CacheKey, Invalidations};
use serde::{Deserialize, Serialize};

/// A row's key.
pub type Key = u64;
/// Rows that were read, each with its version.
pub type Versions = Vec<(Key, u64)>;

/// A versioned value.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The number of the last commit that wrote the row, or 0.
    pub version: u64,
    /// The value, or `None` if the row is absent.
    pub value: Option<i64>,
}

/// Writes that are applied atomically, unless a row in the read set has changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The read set.
    #[serde(rename = "relies_on")]
    pub read_set: Versions,
    /// The write set. `None` deletes a row.
    pub writes: Vec<(Key, Option<i64>)>,
}

/// A read-only request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Reads one row.
    Row(Key),
    /// Validates the read set of a read-only transaction.
    Check(Versions),
}

/// The response to a commit or query.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The row.
    Row(Row),
    /// Validation succeeded. Holds the number of commits so far, including this one.
    #[serde(rename = "Holds")]
    Committed(u64),
    /// A row in the read set has changed.
    Aborted,
}

/// The table. A deleted row keeps its version, so that validation detects an insert followed by a delete.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Rows {
    rows: BTreeMap<Key, Row>,
    commits: u64,
}

impl Rows {
    fn row(&self, key: Key) -> Row {
        self.rows.get(&key).copied().unwrap_or_default()
    }

    fn are_current(&self, versions: &Versions) -> bool {
        versions.iter().all(|(key, version)| self.row(*key).version == *version)
    }
}

impl App for Rows {
    type Command = Commit;
    type Query = Query;
    type Answer = Response;

    fn apply(&mut self, commit: Commit, _: At) -> Response {
        if !self.are_current(&commit.read_set) {
            return Response::Aborted;
        }
        self.commits += 1;
        let version = self.commits;
        self.rows.extend(commit.writes.into_iter().map(|(key, value)| (key, Row { version, value })));
        Response::Committed(version)
    }

    fn read(&self, query: Query) -> Response {
        match query {
            Query::Row(key) => Response::Row(self.row(key)),
            Query::Check(versions) if self.are_current(&versions) => Response::Committed(self.commits),
            Query::Check(_) => Response::Aborted,
        }
    }

    fn cache_key(&self, query: &Query) -> Option<CacheKey> {
        let Query::Row(key) = query else { return None };
        Some(CacheKey::new(&key.to_le_bytes()))
    }

    fn invalidations(commit: &Commit, invalidations: &mut Invalidations) {
        commit.writes.iter().for_each(|(key, _)| invalidations.key(&key.to_le_bytes()));
    }
}
