//! Tests of the SQLite example.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use electrode_replica::internal::client::StatusClient;
use electrode_replica::internal::client::session::Group;
use electrode_replica::{BackupSource, RawClient, WriteError};
use electrode_testkit::by_tier;
use serde_json::{Value, json};

use super::{Cluster, eventually};

const PROGRAM: &str = env!("CARGO_BIN_EXE_sqlite");

/// Retries until the request has a definite outcome, so it must be idempotent.
#[track_caller]
fn sql(cluster: &Cluster, path: &str, statements: Value) -> Value {
    eventually(|| {
        cluster.request(0, &format!("POST /{path}"), &statements).ok().filter(|(status, _)| *status < 500)
    })
    .1
}

/// Runs a query on each member's own file, once they all have applied the same ops.
fn on_each_member(cluster: &Cluster, query: &str) -> [i64; 3] {
    sql(cluster, "execute", json!([]));
    let applied = cluster.status(cluster.leader(), "applied");
    [0, 1, 2].map(|id| {
        let file = eventually(|| {
            let paths = fs::read_dir(cluster.path(id))
                .unwrap()
                .map(|entry| entry.unwrap().path().join("data.sqlite"));
            let mut files: Vec<_> = paths.filter(|path| path.exists()).collect();
            files.pop().filter(|_| files.is_empty() && cluster.status(id, "applied") >= applied)
        });
        rusqlite::Connection::open(file).unwrap().query_row(query, [], |row| row.get(0)).unwrap()
    })
}

#[test]
fn inserts_apply_exactly_once_through_leader_kills() {
    let (cluster, acknowledged) = (Cluster::new(PROGRAM), Mutex::new(BTreeSet::new()));
    sql(&cluster, "execute", json!([["CREATE TABLE t (n NOT NULL)"]]));
    let step = |id, number: u64| {
        // Every fourth command rolls back the transaction of its batch.
        let insert =
            json!([["INSERT OR ROLLBACK INTO t VALUES (?)", (!number.is_multiple_of(4)).then_some(number)]]);
        if let Ok((200, _)) = cluster.request(id, "POST /execute", insert) {
            acknowledged.lock().unwrap().insert(number);
        }
    };
    cluster.under_load(step, || cluster.kill_leaders());
    let counts = on_each_member(&cluster, "SELECT count(*) FROM t");
    let rows = sql(&cluster, "query", json!([["SELECT n FROM t"]]));
    let stored: BTreeSet<u64> =
        rows[0].as_array().unwrap().iter().map(|row| row[0].as_u64().unwrap()).collect();
    assert_eq!(counts, [stored.len() as i64; 3]);
    assert!(stored.len() > 100 && acknowledged.into_inner().unwrap().is_subset(&stored));
}

#[test]
fn nondeterministic_statement_fails_whole_command() {
    let cluster = Cluster::new(PROGRAM);
    sql(&cluster, "execute", json!([["CREATE TABLE t (n DEFAULT CURRENT_TIMESTAMP)"]]));
    assert_eq!(sql(&cluster, "execute", json!([["ALTER TABLE t ADD m AS (1) CHECK (m > 0);"]])), json!([[]]));
    sql(&cluster, "execute", json!([["CREATE TABLE dated (n CHECK (n < date()))"]]));
    let endless = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n FROM r) SELECT count(*) FROM r";
    for (statement, cause) in [
        ("INSERT INTO t VALUES (random())", "not deterministic"),
        ("INSERT INTO t DEFAULT VALUES", "not deterministic"),
        ("CREATE TABLE u (n INTEGER PRIMARY KEY AUTOINCREMENT)", "not authorized"),
        ("CREATE TABLE u (n CHECK (timediff(n)))", "wrong number"),
        ("INSERT INTO dated VALUES (1)", "not deterministic"),
        ("COMMIT", "not authorized"),
        ("DROP TABLE _batches", "not authorized"),
        ("CREATE TEMP TABLE u (n)", "not authorized"),
        (endless, "not authorized"),
        ("SELECT hex(zeroblob(600000))", "exceed"),
        ("nonsense", "syntax"),
    ] {
        let response = sql(&cluster, "execute", json!([["INSERT INTO t VALUES (now_ms())"], [statement]]));
        assert!(response["error"].to_string().contains(cause), "{statement}: {response}");
    }
    for query in [endless, "INSERT INTO t VALUES (1)"] {
        assert!(sql(&cluster, "query", json!([[query]]))["error"].is_string());
    }
    assert_eq!(on_each_member(&cluster, "SELECT count(*) FROM t"), [0; 3]);
}

#[test]
fn large_statement_needs_no_temporary_file() {
    let cluster = Cluster::new(PROGRAM);
    let sort = json!([["SELECT length(b) FROM (SELECT zeroblob(5e6) b UNION SELECT zeroblob(6e6))"]]);
    for path in ["execute", "query"] {
        assert_eq!(sql(&cluster, path, sort.clone()), json!([[[5_000_000], [6_000_000]]]));
    }
}

#[test]
fn member_without_its_database_reports_it_until_that_is_back() {
    let cluster = Cluster::new(PROGRAM);
    sql(&cluster, "execute", json!([["CREATE TABLE t (n UNIQUE)"]]));
    on_each_member(&cluster, "SELECT count(*) FROM t");
    let (file, downtime_s) =
        (cluster.path(2).join("state-0000000000000000/data.sqlite"), cluster.path(2).join("away"));
    let statuses = StatusClient::open(Group::with_key_of(&cluster.group).unwrap()).unwrap();
    let await_fault = |is_expected| {
        eventually(|| {
            statuses.statuses(Duration::from_millis(200)).unwrap()[2].as_ref()?;
            let fault = statuses.last_volume_faults()[2].clone().unwrap_or_default();
            (fault.contains("data.sqlite was deleted") == is_expected).then_some(())
        })
    };
    fs::rename(&file, &downtime_s).unwrap();
    await_fault(true);
    sql(&cluster, "execute", json!([["REPLACE INTO t VALUES (1)"]]));
    fs::rename(&downtime_s, &file).unwrap();
    await_fault(false);
    assert_eq!(on_each_member(&cluster, "SELECT count(*) FROM t"), [1; 3]);
}

#[test]
fn full_volumes_accept_deletions_and_then_new_rows() {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        return electrode_testkit::skip("full volumes", "it needs root");
    }
    let cluster = Cluster::with_volumes(PROGRAM, Some("96m"));
    sql(&cluster, "execute", json!([["CREATE TABLE t (b)"]]));
    sql(&cluster, "execute", json!([["INSERT INTO t VALUES (zeroblob(12e6)), (zeroblob(5e6))"]]));
    let insert = json!([["INSERT INTO t VALUES (1)"]]);
    eventually(|| cluster.request(0, "POST /execute", &insert).ok().filter(|(status, _)| *status == 503));
    assert_eq!(sql(&cluster, "execute", json!([["DELETE FROM t WHERE rowid = 2"]])), json!([[]]));
    assert_eq!(sql(&cluster, "execute", insert), json!([[]]));
}

#[test]
fn diverged_row_is_detected() {
    let cluster = Cluster::new(PROGRAM);
    sql(&cluster, "execute", json!([["CREATE TABLE t (n)"]]));
    on_each_member(&cluster, "SELECT count(*) FROM t");
    let follower = (cluster.leader() + 1) % 3;
    let file = cluster.path(follower).join("state-0000000000000000/data.sqlite");
    rusqlite::Connection::open(file).unwrap().execute("INSERT INTO t VALUES (1)", []).unwrap();
    eventually(|| {
        BackupSource::group(&cluster.group)
            .ok()
            .filter(|source| source.warnings().concat().contains(&format!("[{follower}] have diverged")))
    });
}

#[test]
fn write_for_another_version_of_sqlite_is_never_applied() {
    let cluster = Cluster::new(PROGRAM);
    sql(&cluster, "execute", json!([["CREATE TABLE t (n)"]]));
    assert_eq!(on_each_member(&cluster, "SELECT count(*) FROM t"), [0; 3]);
    // The client plays a member with another build.
    let client = RawClient::connect(&cluster.group).unwrap();
    let write = |version: i32| {
        let statements = json!([["INSERT INTO t VALUES (1)"], ["SELECT ? AS sqlite_version", version]]);
        client.write(statements.to_string().into_bytes()).wait()
    };
    let refusal = write(rusqlite::version_number() + 1);
    assert!(matches!(refusal, Err(WriteError::NotApplied(_))), "{refusal:?}");

    assert!(write(rusqlite::version_number() - 1).is_err());
    let has_failed =
        |process: &mut Child| process.try_wait().unwrap().is_some_and(|status| !status.success());
    eventually(|| cluster.processes.lock().unwrap().iter_mut().flatten().any(has_failed).then_some(()));
    for id in 0..3 {
        cluster.kill(id);
        let file = cluster.path(id).join("state-0000000000000000/data.sqlite");
        let database = rusqlite::Connection::open(file).unwrap();
        assert_eq!(database.query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(0));
    }
}

/// Reads a number from `/proc/PID/FILE`.
fn proc_stat(cluster: &Cluster, id: usize, file: &str, name: &str) -> u64 {
    let pid = cluster.processes.lock().unwrap()[id].as_ref().unwrap().id();
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn memory_and_restarts_do_not_grow_with_the_state() {
    let mib: i64 = std::env::var("STATE_MIB").map_or(by_tier(16, 384), |mib| mib.parse().unwrap());
    let cluster = Cluster::new(PROGRAM);
    sql(
        &cluster,
        "execute",
        json!([["CREATE TABLE t (n INTEGER PRIMARY KEY, a, b)"], ["CREATE TABLE u (n)"]]),
    );
    for row in 1..=mib {
        let insert =
            json!([["REPLACE INTO t VALUES (?, ?, zeroblob(960 << 10))", row, "x".repeat(64 << 10)]]);
        assert_eq!(sql(&cluster, "execute", insert), json!([[]]));
        if row == mib / 8 || row == mib {
            // A follower that lags would also read for the ops that it has yet to apply.
            assert_eq!(on_each_member(&cluster, "SELECT max(n) FROM t"), [row; 3]);
            let (follower, start) = ((cluster.leader() + 1) % 3, Instant::now());
            cluster.restart(follower, false);
            let read_mib = proc_stat(&cluster, follower, "io", "rchar:") >> 20;
            println!("{row} MiB: a restart took {:?} and read {read_mib} MiB", start.elapsed());
            assert!(read_mib < 200);
        }
    }
    let (follower, start) = ((cluster.leader() + 1) % 3, Instant::now());
    let step = |id, number| {
        drop(cluster.request(id, "POST /execute", json!([["INSERT INTO u VALUES (?)", number]])))
    };
    cluster.under_load(step, || cluster.restart(follower, true));
    println!("{mib} MiB: the replacement took {:?}", start.elapsed());
    let backup = eventually(|| BackupSource::group(&cluster.group).ok()).write_to(std::io::sink()).unwrap();
    assert!(backup.bytes > (mib as u64) << 20);
    let peaks = [0, 1, 2].map(|id| proc_stat(&cluster, id, "status", "VmHWM:") * 1024 / 1_000_000);
    println!("{mib} MiB: peak resident MB {peaks:?}; member {follower} was replaced");
    assert!(peaks.iter().all(|peak| *peak < 300));
    assert_eq!(on_each_member(&cluster, "SELECT count(*) FROM t"), [mib; 3]);
}
