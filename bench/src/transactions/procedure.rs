//! Transaction procedures and their optimistic execution by a client.

use std::collections::BTreeMap;

use electrode_replica::Client;

use super::rows::{Commit, Key, Query, Response, Row, Rows, Versions};

/// The body of a transaction. When it needs a row that has not been read, the client fetches the row and reruns the procedure.
pub type Procedure = Box<dyn Fn(&mut Transaction) -> Result<i64, UnreadRow> + Send>;

/// A row that has not been read yet.
#[derive(Copy, Clone, Debug)]
pub struct UnreadRow(Key);

/// The read and write sets of one attempt.
#[derive(Debug, Default)]
pub struct Transaction {
    read: BTreeMap<Key, Row>,
    /// The write set. `None` deletes a row.
    pub(super) written: BTreeMap<Key, Option<i64>>,
}

impl Transaction {
    /// Returns a row's value, including this transaction's writes.
    pub fn get(&self, key: Key) -> Result<Option<i64>, UnreadRow> {
        self.written.get(&key).or(self.read.get(&key).map(|row| &row.value)).copied().ok_or(UnreadRow(key))
    }

    /// Returns a row's value, or 0 if it is absent.
    pub fn get_or_zero(&self, key: Key) -> Result<i64, UnreadRow> {
        Ok(self.get(key)?.unwrap_or(0))
    }

    /// Writes a row, or deletes it.
    pub fn set(&mut self, key: Key, value: Option<i64>) {
        self.written.insert(key, value);
    }

    /// Adds to a row, and returns the sum.
    pub fn add(&mut self, key: Key, amount: i64) -> Result<i64, UnreadRow> {
        let sum = self.get_or_zero(key)? + amount;
        self.set(key, Some(sum));
        Ok(sum)
    }

    /// Runs a procedure on locally available rows.
    pub(super) fn run_locally(procedure: &Procedure, row: impl Fn(Key) -> Row) -> (Self, i64) {
        let mut txn = Self::default();
        loop {
            match txn.run(procedure) {
                Ok(result) => return (txn, result),
                Err(UnreadRow(key)) => txn.read.insert(key, row(key)),
            };
        }
    }

    fn run(&mut self, procedure: &Procedure) -> Result<i64, UnreadRow> {
        self.written.clear();
        procedure(self)
    }
}

/// A committed transaction.
pub struct Committed {
    /// The transaction's body.
    pub procedure: Procedure,
    /// Its return value.
    pub result: i64,
    /// The position in the serial order: the sequence number of this commit or, for a read-only transaction,
    /// of the last commit that it observed.
    pub commit_seq: u64,
    /// Whether it wrote any row.
    pub wrote: bool,
    /// Earlier attempts that failed validation.
    pub aborts: u64,
}

/// Retries a transaction until it commits. Without `validate`, the read set is not checked.
pub async fn transact(
    client: &Client<Rows>,
    procedure: Procedure,
    validate: bool,
) -> Result<Committed, String> {
    let (mut txn, mut aborts) = (Transaction::default(), 0);
    loop {
        let result = match txn.run(&procedure) {
            Ok(result) => result,
            Err(UnreadRow(key)) => {
                txn.read.insert(key, read(client, key).await?);
                continue;
            }
        };
        let Transaction { read, written } = std::mem::take(&mut txn);
        let read_set: Versions =
            read.iter().filter(|_| validate).map(|(key, row)| (*key, row.version)).collect();
        let wrote = !written.is_empty();
        let response = if wrote {
            let commit = Commit { read_set, writes: written.into_iter().collect() };
            client.write(commit).await.map_err(|error| error.to_string())?
        } else if read.len() > 1 {
            client.read(Query::Check(read_set)).await.map_err(|error| error.to_string())?
        } else {
            // A single read is atomic and needs no validation.
            Response::Committed(read.values().next().map_or(0, |row| row.version))
        };
        match response {
            Response::Committed(commit_seq) => {
                return Ok(Committed { procedure, result, commit_seq, wrote, aborts });
            }
            Response::Aborted => aborts += 1,
            Response::Row(_) => return Err("expected a commit result, got a row".to_owned()),
        }
    }
}

/// Reads one row linearizably.
pub async fn read(client: &Client<Rows>, key: Key) -> Result<Row, String> {
    match client.read(Query::Row(key)).await {
        Ok(Response::Row(row)) => Ok(row),
        Ok(other) => Err(format!("expected a row, got {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}
