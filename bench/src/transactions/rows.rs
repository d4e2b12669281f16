//! A replicated table with optimistic transactions: all that a service needs for them.
//!
//! A read returns a row with its version, and the leader's kernel may give that answer again. A commit names the versions that it relies
//! on, and takes one round.

use std::collections::BTreeMap;

use electrode_replica::{App, At, Changes, Ground};
use serde::{Deserialize, Serialize};

/// Names a row.
pub type Key = u64;
/// Rows that were read, each with its version.
pub type Versions = Vec<(Key, u64)>;

/// A number, or none.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The commit that wrote it last; 0: none did.
    pub version: u64,
    /// What it holds.
    pub value: Option<i64>,
}

/// Writes that happen together, unless a row that was read has changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// What was read.
    pub relies_on: Versions,
    /// What is written.
    pub writes: Vec<(Key, Option<i64>)>,
}

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// One row.
    Row(Key),
    /// Whether these are still current: the end of a transaction that only reads.
    Check(Versions),
}

/// What is answered.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The row.
    Row(Row),
    /// The transaction counts; so many commits there are with it.
    Holds(u64),
    /// Something that it read has changed.
    Aborted,
}

/// The table. A row that is deleted keeps its version, or nobody would notice that it came and went.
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
    type Answer = Answer;

    fn apply(&mut self, commit: Commit, _: At) -> Answer {
        if !self.are_current(&commit.relies_on) {
            return Answer::Aborted;
        }
        self.commits += 1;
        let version = self.commits;
        self.rows.extend(commit.writes.into_iter().map(|(key, value)| (key, Row { version, value })));
        Answer::Holds(version)
    }

    fn read(&self, query: Query) -> Answer {
        match query {
            Query::Row(key) => Answer::Row(self.row(key)),
            Query::Check(versions) if self.are_current(&versions) => Answer::Holds(self.commits),
            Query::Check(_) => Answer::Aborted,
        }
    }

    fn ground(&self, query: &Query) -> Option<Ground> {
        let Query::Row(key) = query else { return None };
        Some(Ground::new(&key.to_le_bytes()))
    }

    fn changes(commit: &Commit, changes: &mut Changes) {
        commit.writes.iter().for_each(|(key, _)| changes.key(&key.to_le_bytes()));
    }
}
