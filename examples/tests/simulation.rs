//! Runs the state machines of the examples in `Simulation`.

#[path = "../sqlite/database.rs"]
mod database;
#[path = "../sqlite/digest.rs"]
mod digest;
#[path = "../job-queue/queue.rs"]
mod queue;
#[path = "../discovery/registry.rs"]
mod registry;

use electrode_replica::testing::{Request, Simulation};
use electrode_replica::{App, OnDisk, TypedDisk};
use electrode_testkit::by_tier;
use queue::{Command, Outcome, Queue};
use serde_json::json;

#[test]
fn job_queue_passes() {
    Simulation::<Queue>::new(|rng| {
        let (id, attempt, lease_ms) = (rng.u64(..300), rng.u64(1..3), rng.u64(..50));
        match rng.u8(..10) {
            0 => Request::Write(Command::Push { payload: "job".into() }),
            1..4 => Request::Write(Command::Lease { lease_ms }),
            4 => Request::Write(Command::Extend { id, attempt, lease_ms }),
            5..8 => Request::Write(Command::Complete { id, attempt }),
            _ => Request::Read(()),
        }
    })
    .invariant(|queue| {
        assert_eq!(queue.has_ready(), matches!(queue.read(()), Outcome::Counts { ready: 1.., .. }))
    })
    .run(0..by_tier(2, 100));
}

#[test]
fn sqlite_passes() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = dir.path().to_owned();
    let make =
        move || OnDisk::temporary(&path, |dir| database::Database::open(dir).map(TypedDisk::new)).unwrap();
    Simulation::raw(make, |rng| {
        let create = json!(["CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, at)"]);
        let replace = json!(["REPLACE INTO notes VALUES (?, now_ms()) RETURNING at", rng.u8(..5)]);
        match rng.bool() {
            true => Request::Write(json!([create, replace]).to_string().into()),
            false => Request::Read(json!([["SELECT * FROM notes"]]).to_string().into()),
        }
    })
    .duration(std::time::Duration::from_millis(by_tier(300, 2000)))
    .run(0..by_tier(1, 20));
}

#[test]
fn discovery_passes() {
    use registry::{Answer, Command, Instance, Query, Registry};
    Simulation::<Registry>::with_responses(|rng, previous| {
        let service = format!("service{}", rng.u8(..3));
        let instance = |address| Instance { service: service.clone(), address };
        match (rng.u8(..20), previous) {
            (_, Some(Answer::Leases(mut leases))) if !leases.is_empty() => {
                Request::Write(Command::Deregister(instance(leases.remove(0).0)))
            }
            (0, _) => Request::Watch(Query { service, cursor: rng.bool().then(|| rng.u64(..50)) }),
            (1..4, _) => Request::Read(Query { service, cursor: None }),
            _ => Request::Write(Command::Register {
                instance: instance(rng.u8(..4).to_string()),
                ttl_ms: rng.u32(..50),
            }),
        }
    })
    .duration(std::time::Duration::from_millis(by_tier(500, 2000)))
    .run(0..by_tier(2, 50));
}
