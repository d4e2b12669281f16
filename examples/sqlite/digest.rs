//! The digest by which members compare their databases. It hashes the schema and rows, because equal
//! databases can differ on disk.

use electrode_replica::{MachineError, StateHasher};
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use serde::{Serialize, Serializer};

struct Cell<'a>(ValueRef<'a>);

impl Serialize for Cell<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            ValueRef::Null => out.serialize_none(),
            ValueRef::Integer(number) => out.serialize_some(&number),
            ValueRef::Real(number) => out.serialize_some(&number),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => out.serialize_bytes(bytes),
        }
    }
}

pub fn scan(read_txn: &Connection, hasher: &mut StateHasher<'_>) -> Result<(), MachineError> {
    let mut selects = read_txn.prepare(
        r#"SELECT format('SELECT * FROM "%w"', name) FROM sqlite_schema WHERE type = 'table' AND name != '_batches'
           UNION SELECT 'SELECT sql FROM sqlite_schema'"#,
    )?;
    for select in selects.query_map([], |row| row.get::<_, String>(0))? {
        let select = select?;
        let mut statement = read_txn.prepare(&select)?;
        let (columns, mut rows) = (statement.column_count(), statement.query([])?);
        while let Some(row) = rows.next()? {
            hasher.add(&(
                &select,
                Vec::from_iter((0..columns).map(|column| Cell(row.get_ref_unwrap(column)))),
            ))?;
        }
    }
    Ok(())
}
