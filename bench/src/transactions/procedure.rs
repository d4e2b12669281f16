//! A transaction as a function of the rows that it reads, and how a client runs one.

use std::collections::BTreeMap;

use electrode_replica::Client;

use super::rows::{Answer, Commit, Key, Query, Row, Rows, Versions};

/// What a transaction does, and the number that it returns. It is run again whenever it lacks a row, until it has all.
pub type Procedure = Box<dyn Fn(&mut Draft) -> Result<i64, Lacks> + Send>;

/// A row that has not been read yet.
#[derive(Copy, Clone, Debug)]
pub struct Lacks(Key);

/// What a transaction has read, and wants to write.
#[derive(Debug, Default)]
pub struct Draft {
    read: BTreeMap<Key, Row>,
    /// What it leaves in rows.
    pub(super) written: BTreeMap<Key, Option<i64>>,
}

impl Draft {
    /// What a row holds.
    pub fn get(&self, key: Key) -> Result<Option<i64>, Lacks> {
        self.written.get(&key).or(self.read.get(&key).map(|row| &row.value)).copied().ok_or(Lacks(key))
    }

    /// The same, 0 for nothing.
    pub fn number(&self, key: Key) -> Result<i64, Lacks> {
        Ok(self.get(key)?.unwrap_or(0))
    }

    /// Writes a row, or deletes it.
    pub fn set(&mut self, key: Key, value: Option<i64>) {
        self.written.insert(key, value);
    }

    /// Adds to a row, and returns the sum.
    pub fn add(&mut self, key: Key, amount: i64) -> Result<i64, Lacks> {
        let sum = self.number(key)? + amount;
        self.set(key, Some(sum));
        Ok(sum)
    }

    /// Runs a procedure on rows that are at hand.
    pub(super) fn of(procedure: &Procedure, row: impl Fn(Key) -> Row) -> (Self, i64) {
        let mut draft = Self::default();
        loop {
            match draft.run(procedure) {
                Ok(result) => return (draft, result),
                Err(Lacks(key)) => draft.read.insert(key, row(key)),
            };
        }
    }

    fn run(&mut self, procedure: &Procedure) -> Result<i64, Lacks> {
        self.written.clear();
        procedure(self)
    }
}

/// A transaction that counts.
pub struct Done {
    /// What it was.
    pub procedure: Procedure,
    /// What it returned.
    pub result: i64,
    /// Its place among all: after so many commits, or as the last of them if it wrote.
    pub commits: u64,
    /// Whether it did.
    pub wrote: bool,
    /// Attempts before, of which something that they read had changed.
    pub aborts: u64,
}

/// Has a transaction done, however many attempts that takes. `checks`: it names the versions that it relies on, as it has to.
pub async fn transact(client: &Client<Rows>, procedure: Procedure, checks: bool) -> Result<Done, String> {
    let (mut draft, mut aborts) = (Draft::default(), 0);
    loop {
        let result = match draft.run(&procedure) {
            Ok(result) => result,
            Err(Lacks(key)) => {
                draft.read.insert(key, read(client, key).await?);
                continue;
            }
        };
        let Draft { read, written } = std::mem::take(&mut draft);
        let relies_on: Versions =
            read.iter().filter(|_| checks).map(|(key, row)| (*key, row.version)).collect();
        let wrote = !written.is_empty();
        let answer = if wrote {
            let commit = Commit { relies_on, writes: written.into_iter().collect() };
            client.write(commit).await.map_err(|error| error.to_string())?
        } else if read.len() > 1 {
            client.read(Query::Check(relies_on)).await.map_err(|error| error.to_string())?
        } else {
            // One row is of one moment.
            Answer::Holds(read.values().next().map_or(0, |row| row.version))
        };
        match answer {
            Answer::Holds(commits) => return Ok(Done { procedure, result, commits, wrote, aborts }),
            Answer::Aborted => aborts += 1,
            Answer::Row(_) => return Err("expected a commit result, got a row".to_owned()),
        }
    }
}

/// One row as it is now.
pub async fn read(client: &Client<Rows>, key: Key) -> Result<Row, String> {
    match client.read(Query::Row(key)).await {
        Ok(Answer::Row(row)) => Ok(row),
        Ok(other) => Err(format!("expected a row, got {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}
