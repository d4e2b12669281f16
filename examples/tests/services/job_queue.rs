//! Tests of the job queue example.

use std::collections::BTreeSet;
use std::sync::Mutex;

use serde_json::{Value, json};

use super::{Cluster, eventually};

const PROGRAM: &str = env!("CARGO_BIN_EXE_job-queue");

fn lease(cluster: &Cluster, id: usize, lease_ms: u64, wait_ms: u64) -> Option<Value> {
    let (status, job) =
        cluster.request(id, "POST /leases", json!({ "lease_ms": lease_ms, "wait_ms": wait_ms })).ok()?;
    (status == 200).then_some(job)
}

fn complete(cluster: &Cluster, id: usize, job: &Value) -> Option<u16> {
    Some(cluster.request(id, &format!("DELETE /leases/{}/{}", job["id"], job["attempt"]), "").ok()?.0)
}

#[test]
fn expired_lease_wakes_worker_and_fences_holder() {
    let (cluster, payload) = (Cluster::new(PROGRAM), "x".repeat(60_000));
    assert_eq!(cluster.request(0, "POST /jobs", &payload).unwrap().0, 200);
    let first = lease(&cluster, 1, 600_000, 0).unwrap();
    assert_eq!(lease(&cluster, 2, 600_000, 20), None);
    let shortened =
        cluster.request(0, &format!("POST /leases/{}/1", first["id"]), json!({ "lease_ms": 300 }));
    assert_eq!(shortened.unwrap().0, 204);
    let second = lease(&cluster, 2, 600_000, 60_000).unwrap();
    assert!(second["attempt"] == 2 && second["payload"] == payload);
    assert_eq!([&first, &second, &second].map(|job| complete(&cluster, 1, job).unwrap()), [409, 204, 409]);
}

#[test]
fn no_job_is_lost_or_completed_twice_through_leader_kills() {
    let cluster = Cluster::new(PROGRAM);
    let [pushed, delivered, completed]: [Mutex<BTreeSet<u64>>; 3] = Default::default();
    let work = |id| {
        let Some(job) = lease(&cluster, id, 1000, 10) else { return };
        let number = job["payload"].as_str().unwrap().parse().unwrap();
        delivered.lock().unwrap().insert(number);
        if complete(&cluster, id, &job) == Some(204) {
            assert!(completed.lock().unwrap().insert(number), "{job}");
        }
    };
    let step = |id, number| {
        if let Ok((200, _)) = cluster.request(id, "POST /jobs", number) {
            pushed.lock().unwrap().insert(number);
        }
        work(id);
    };
    cluster.under_load(step, || cluster.kill_leaders());
    let counts = eventually(|| {
        work(0);
        Some(cluster.request(0, "GET /jobs", "").ok()?.1)
            .filter(|counts| counts["ready"] == 0 && counts["leased"] == 0)
    });
    let [pushed, delivered] = [pushed, delivered].map(|set| set.into_inner().unwrap());
    assert!(pushed.len() > 50 && pushed.is_subset(&delivered));
    assert_eq!(counts["completed"], delivered.len());
}
