//! SQLite as a state machine on disk. A batch is one transaction, and each command is a savepoint within it.
//!
//! The service has these limits, in addition to those in ../README.md:
//!
//! - It refuses pragmas, temporary and virtual tables, `ATTACH`, `ANALYZE` and `VACUUM`, and recursive queries
//!   in a write. The table `_batches` is reserved.
//! - A result cannot hold a blob. Select `hex(column)` instead.
//! - Two values can still differ between members: `sqlite_schema.rootpage`, and the random row IDs that SQLite
//!   assigns once a table has used the ID 2^63 - 1. The members report the resulting divergence.
//! - Sorts and statement journals use memory instead of temporary files.
//! - A member that sends a snapshot needs disk space for a copy of its database.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use electrode_replica::{Api, At, Batch, DiskApp, Encoding, Image, MachineError, RestoreError, StateDigest};
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::{Value as SqlValue, ValueRef};
use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, params_from_iter};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const FILE: &str = "data.sqlite";
const COPIES: &str = "copies";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// While the file has this much unused space, commands are assumed to fit into it.
const FREE_BYTES_MIN: i64 = 2 << 20;
const QUERY_TIME_MAX: Duration = Duration::from_secs(1);
/// SQL functions that depend on the host or the connection's history, by argument count. They are overridden
/// with stubs that fail. The counts must match, or a client could store a schema that other connections
/// cannot load.
const NON_DETERMINISTIC: [(i32, &str); 4] = [
    (
        0,
        "random changes total_changes last_insert_rowid sqlite_version current_date current_time current_timestamp",
    ),
    (1, "randomblob"),
    (2, "timediff"),
    (-1, "date time datetime julianday unixepoch strftime"),
];

/// The bundled version of SQLite, such as 3055000 for 3.55.0.
pub const SQLITE_VERSION: u32 = rusqlite::ffi::SQLITE_VERSION_NUMBER as u32;
/// The last statement of each write. Its parameter is the version of SQLite at the member that received the write, and no other
/// version may apply it, because versions can give the same SQL different results. It is valid SQL, so that builds without this
/// check compute the same result.
pub const VERSION_STATEMENT: &str = "SELECT ? AS sqlite_version";

/// A list of SQL statements, each of the form `[sql, parameter, ...]`.
pub type Statements = Vec<Vec<Value>>;

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Response {
    /// The rows of each statement.
    Rows(Vec<Vec<Value>>),
    Failed {
        error: String,
    },
}

pub struct Database {
    dir: PathBuf,
    writer: Connection,
    reader: RefCell<Connection>,
    /// Set while a client's statement runs, so that the authorizer checks it.
    is_restricted: Arc<AtomicBool>,
    time_ms: Arc<AtomicI64>,
    /// The successful commands of the current batch.
    batch: Vec<(Statements, At)>,
    snapshots: AtomicU64,
    /// The size of the unused pages in the file.
    free_bytes: i64,
}

impl Database {
    pub fn open(dir: &Path) -> Result<Self, MachineError> {
        fs::create_dir_all(dir.join(COPIES))?;
        fs::read_dir(dir.join(COPIES))?.try_for_each(|copy| fs::remove_file(copy?.path()))?;
        let mut writer = Connection::open(dir.join(FILE))?;
        // Foreign keys are off, because a deferred violation would fail the whole batch at commit.
        writer.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 4000; PRAGMA foreign_keys = OFF;
             CREATE TABLE IF NOT EXISTS _batches (op INTEGER PRIMARY KEY, record BLOB)",
        )?;
        let (is_restricted, time_ms) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(0)));
        let now = Arc::clone(&time_ms);
        writer.create_scalar_function("now_ms", 0, FunctionFlags::SQLITE_UTF8, move |_| {
            Ok(now.load(Relaxed))
        })?;
        for (arguments, name) in
            NON_DETERMINISTIC.iter().flat_map(|(count, names)| names.split(' ').map(|name| (*count, name)))
        {
            let error =
                move || rusqlite::Error::UserFunctionError(format!("{name}() is not deterministic").into());
            writer.create_scalar_function(name, arguments, FunctionFlags::SQLITE_UTF8, move |_| {
                Err::<i64, _>(error())
            })?;
        }
        let mut reader = Connection::open_with_flags(dir.join(FILE), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        for (connection, is_writer) in [(&mut writer, true), (&mut reader, false)] {
            // A command that needs a temporary file would stop every member that cannot create one.
            connection.execute_batch("PRAGMA temp_store = MEMORY")?;
            let is_restricted = Arc::clone(&is_restricted);
            connection.authorizer(Some(move |context: AuthContext<'_>| {
                if is_restricted.load(Relaxed) && is_denied(&context, is_writer) {
                    Authorization::Deny
                } else {
                    Authorization::Allow
                }
            }))?;
        }
        Ok(Self {
            free_bytes: free_bytes(&writer)?,
            dir: dir.into(),
            writer,
            reader: reader.into(),
            is_restricted,
            time_ms,
            batch: Vec::new(),
            snapshots: 0.into(),
        })
    }

    fn execute(&self, sql: &str) -> rusqlite::Result<usize> {
        self.writer.prepare_cached(sql)?.execute([])
    }

    /// Starts the batch's transaction unless it is open, and repeats the commands that a rollback has undone.
    fn begin(&self) -> Result<(), MachineError> {
        if self.writer.is_autocommit() {
            self.execute("BEGIN")?;
            self.batch.iter().try_for_each(|(command, at)| self.write(command, *at).map(drop))?;
        }
        Ok(())
    }

    fn write(&self, command: &Statements, at: At) -> Result<Response, MachineError> {
        self.time_ms.store(at.time_ms() as i64, Relaxed);
        self.run(&self.writer, command)
    }

    /// Waits for space, because an error would stop this member, and all others whose volumes are as full. Even a
    /// deletion needs space in SQLite's WAL.
    fn retry_while_full<T>(&self, step: impl Fn() -> Result<T, MachineError>) -> Result<T, MachineError> {
        loop {
            match step() {
                Err(error) if error_code(&error) == Some(ErrorCode::DiskFull) => {
                    eprintln!("waiting for space in {}: {error}", self.dir.display())
                }
                result => return result,
            }
            if !self.writer.is_autocommit() {
                self.execute("ROLLBACK")?;
            }
            // This gives the WAL's space back, unless the checkpoint does not fit either.
            let _ = self.writer.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)");
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// Runs a client's statements. Deterministic SQL errors become responses; only errors local to this
    /// member are returned as `Err`.
    fn run(&self, connection: &Connection, request: &Statements) -> Result<Response, MachineError> {
        self.is_restricted.store(true, Relaxed);
        let result = run_statements(connection, request);
        self.is_restricted.store(false, Relaxed);
        result.or_else(|error| {
            if is_local(&error, !connection.is_readonly(MAIN_DB)?) {
                Err(error)
            } else {
                Ok(Response::Failed { error: format!("{:.500}", error.to_string()) })
            }
        })
    }

    /// Starts a read transaction on a new connection. Also returns the database's size.
    fn begin_read(&self) -> rusqlite::Result<(Connection, i64)> {
        let read_txn = Connection::open_with_flags(self.dir.join(FILE), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        read_txn.execute_batch("BEGIN")?;
        let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        let bytes: i64 = read_txn.query_row(size, [], |row| row.get(0))?;
        Ok((read_txn, bytes))
    }
}

impl Api for Database {
    type Command = Statements;
    type Query = Statements;
    type Response = Response;
    const ENCODING: Encoding = Encoding::Json;

    /// Converts a command that an older version logged and this one cannot decode into an empty statement, which fails.
    fn convert_command(_: u32, _: &[u8]) -> Result<Statements, RestoreError> {
        Ok(vec![Vec::new()])
    }
}

impl DiskApp for Database {
    const NAME: &str = "sqlite-example";
    const RESPONSE_BYTES_MAX: usize = RESPONSE_BYTES_MAX;
    const PERMANENT_FILES: &[&str] = &[FILE, "data.sqlite-wal"];
    const FEATURE_LEVEL: u32 = SQLITE_VERSION;

    /// The leader refuses a write while any member has an older SQLite.
    fn required_feature_level(&self, command: &Statements) -> u32 {
        split_version(command).1.unwrap_or(0)
    }

    fn grows(&self, command: &Statements) -> bool {
        let only_deletes = split_version(command).0.iter().all(|statement| {
            let verb = statement.first().and_then(|sql| sql.as_str()?.split_whitespace().next());
            verb.is_some_and(|verb| verb.eq_ignore_ascii_case("DELETE") || verb.eq_ignore_ascii_case("DROP"))
        });
        // A deletion does not shrink the file, but new rows reuse its pages.
        !only_deletes && self.free_bytes < FREE_BYTES_MIN
    }

    fn apply(&mut self, command: Statements, at: At) -> Result<Response, MachineError> {
        // Feature levels do not protect a member with a newer SQLite. It stops, and the write stays in its log.
        if let Some(version) = split_version(&command).1.filter(|version| *version != SQLITE_VERSION) {
            return Err(format!(
                "this write needs SQLite {version}, but this build has {SQLITE_VERSION}, which could compute another result. \
                 Start this member with the build that has SQLite {version}, and see \"Upgrade SQLite\" in the README"
            )
            .into());
        }
        let response = self.retry_while_full(|| {
            self.begin()?;
            self.execute("SAVEPOINT command")?;
            let response = self.write(&command, at)?;
            // `OR ROLLBACK` ends the whole transaction.
            if !self.writer.is_autocommit() {
                if matches!(response, Response::Failed { .. }) {
                    self.execute("ROLLBACK TO command")?;
                }
                self.execute("RELEASE command")?;
            }
            Ok(response)
        })?;
        if matches!(response, Response::Rows(_)) {
            self.batch.push((command, at));
        }
        Ok(response)
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.free_bytes = self.retry_while_full(|| {
            self.begin()?;
            self.writer
                .prepare_cached("REPLACE INTO _batches VALUES (?, ?)")?
                .execute((batch.op as i64, batch.record))?;
            self.writer
                .prepare_cached("DELETE FROM _batches WHERE op < ?")?
                .execute([batch.oldest_needed as i64])?;
            let free_bytes = free_bytes(&self.writer)?;
            self.execute("COMMIT")?;
            Ok(free_bytes)
        })?;
        self.batch.clear();
        Ok(())
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        let mut select = self.writer.prepare("SELECT op, record FROM _batches")?;
        let records = select.query_map([], |row| Ok((row.get::<_, i64>(0)? as u64, row.get(1)?)))?;
        Ok(records.collect::<Result<_, _>>()?)
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        // One synced transaction makes all earlier ones durable.
        self.retry_while_full(|| {
            Ok(self.writer.execute_batch(
                "PRAGMA synchronous = FULL; PRAGMA user_version = 0; PRAGMA synchronous = NORMAL",
            )?)
        })
    }

    fn read(&self, query: Statements) -> Result<Response, MachineError> {
        let deadline = Instant::now() + QUERY_TIME_MAX;
        self.reader.borrow_mut().progress_handler(10_000, Some(move || Instant::now() > deadline))?;
        self.run(&self.reader.borrow(), &query)
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        let (read_txn, bytes) = self.begin_read()?;
        let path = self.dir.join(COPIES).join(self.snapshots.fetch_add(1, Relaxed).to_string());
        // An open read transaction makes SQLite's WAL grow. So copy the database to a local file, end the
        // transaction, and transfer the copy.
        let state = Mutex::new((Some(read_txn), None));
        let image = Image::new(0, move |out| {
            let (read_txn, copy) = &mut *state.lock().expect("no writer panicked");
            if let Some(read_txn) = read_txn.take() {
                let copied = read_txn
                    .backup(MAIN_DB, &path, None::<fn(_)>)
                    .map_err(io::Error::other)
                    .and_then(|()| File::open(&path));
                fs::remove_file(&path)?;
                *copy = Some(copied?);
            }
            let copy = copy.as_mut().ok_or(io::ErrorKind::NotFound)?;
            copy.rewind().and_then(|()| io::copy(copy, out)).map(drop)
        });
        Ok(image.with_bytes(bytes as usize))
    }

    fn restore(dir: &Path, _version: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        io::copy(snapshot, &mut File::create(dir.join(FILE))?)?;
        Ok(())
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        let (read_txn, _) = self.begin_read()?;
        Ok(Some(StateDigest::new(0, move |hasher| crate::digest::scan(&read_txn, hasher))))
    }
}

/// Returns the client's statements, and the parameter of the [`VERSION_STATEMENT`] if the write has one.
fn split_version(command: &Statements) -> (&[Vec<Value>], Option<u32>) {
    if let [statements @ .., last] = &command[..]
        && let [sql, version] = &last[..]
        && sql == VERSION_STATEMENT
    {
        return (statements, u32::deserialize(version).ok());
    }
    (command, None)
}

fn free_bytes(connection: &Connection) -> rusqlite::Result<i64> {
    let read = |pragma| connection.prepare_cached(pragma)?.query_row([], |row| row.get::<_, i64>(0));
    Ok(read("PRAGMA freelist_count")? * read("PRAGMA page_size")?)
}

/// Returns whether clients are denied this action. They must not end the batch's transaction, keep state in
/// the connection, read data that differs between members, or run an endless write.
fn is_denied(context: &AuthContext<'_>, is_writer: bool) -> bool {
    use AuthAction::*;
    match context.action {
        // ALTER TABLE runs this itself.
        Pragma { pragma_name: "quick_check", .. } => false,
        // Deny AUTOINCREMENT: when exhausted, it reports the same error as a full disk.
        CreateTable { table_name } => table_name == "sqlite_sequence",
        Transaction { .. }
        | Savepoint { .. }
        | Pragma { .. }
        | Attach { .. }
        | Analyze { .. }
        | CreateVtable { .. } => true,
        Recursive => is_writer,
        Insert { .. } if context.database_name == Some("temp") => true,
        Read { table_name, .. }
        | Insert { table_name }
        | Update { table_name, .. }
        | Delete { table_name }
        | AlterTable { table_name, .. }
        | CreateIndex { table_name, .. }
        | CreateTrigger { table_name, .. } => {
            ["_batches", "dbstat"].iter().any(|name| table_name.eq_ignore_ascii_case(name))
        }
        _ => false,
    }
}

fn error_code(error: &MachineError) -> Option<ErrorCode> {
    error.downcast_ref().and_then(rusqlite::Error::sqlite_error_code)
}

/// Returns whether the error is specific to this member, so that others may have succeeded.
fn is_local(error: &MachineError, may_write: bool) -> bool {
    use ErrorCode::*;
    let code = error_code(error);
    matches!(
        code,
        Some(DiskFull | SystemIoFailure | OutOfMemory | DatabaseCorrupt | DatabaseBusy | CannotOpen)
    ) || may_write && code == Some(ReadOnly)
}

fn run_statements(connection: &Connection, request: &Statements) -> Result<Response, MachineError> {
    let (mut results, mut bytes) = (Vec::new(), 2);
    for statement in request {
        let [Value::String(sql), parameters @ ..] = &statement[..] else {
            return Err("expected [sql, parameter, ...]".into());
        };
        // The suffix keeps a client from reusing this module's cached statements, which are authorised already.
        let mut prepared = connection.prepare_cached(&format!("{sql};"))?;
        let mut json_rows = Vec::new();
        let mut rows = prepared.query(params_from_iter(parameters.iter().map(to_sql)))?;
        bytes += 3;
        while let Some(row) = rows.next()? {
            let json_row = (0..row.as_ref().column_count())
                .map(|column| to_json(row.get_ref(column)?))
                .collect::<Result<Value, _>>()?;
            bytes += json_row.to_string().len() + 1;
            if bytes > RESPONSE_BYTES_MAX {
                return Err("the rows exceed 1 MiB".into());
            }
            json_rows.push(json_row);
        }
        results.push(json_rows);
    }
    Ok(Response::Rows(results))
}

fn to_sql(value: &Value) -> SqlValue {
    match value {
        Value::Null => SqlValue::Null,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(number) => {
            number.as_i64().map_or(number.as_f64().unwrap_or_default().into(), Into::into)
        }
        Value::String(text) => text.clone().into(),
        json => json.to_string().into(),
    }
}

fn to_json(value: ValueRef<'_>) -> Result<Value, MachineError> {
    Ok(match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => number.into(),
        ValueRef::Real(number) => number.into(),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(_) => return Err("JSON has no blobs: select hex(column)".into()),
    })
}
