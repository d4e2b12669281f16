//! Tests that data directories of earlier releases open without loss. `old_data/README.md` describes how they were recorded.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::time::{Duration, Instant};

use crate::common::{Redis, TIMEOUT, have_converged, wait_for};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode_replica::internal::client::{AckMode, NodeStatus};
use electrode_replica::internal::core::CLIENT_SESSIONS_MAX;
use electrode_replica::internal::core::Service;
use electrode_replica::internal::storage;
use electrode_replica::internal::storage::Opened;
use electrode_replica::internal::wire::batch;
use electrode_replica::{Durability, Membership};
use electrode_store::client::{Client, open_socket};
use electrode_store::session::{Group, Session, Step};
use electrode_store::{Command, Outcome};
use paxos_demo::lab::cluster::process::ReplicaProcess;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// The ID of a client session whose only request is in the stored client table. That request returned 5, and
/// the counter was incremented afterwards, so executing it again would return another value.
const SESSION: u64 = 0x01d5_e551_0000_0001;
const FIRST_REQUEST: Command<'_> = Command::IncrBy { key: b"counter", delta: 5 };

/// The expected state, recorded together with the directories.
#[derive(Debug, Deserialize, Serialize)]
struct Expected {
    /// Last op, applied by all replicas.
    op: u64,
    /// The state digest after that op.
    digest: String,
    /// The last view.
    view: u64,
    incarnations: Vec<u32>,
    /// All keys. Only `expires` has a deadline, in the year 2100.
    keys: BTreeMap<String, String>,
}

fn old_data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("old_data").join(name)
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if file.file_type().unwrap().is_file() {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
}

/// A group on the fixed loopback addresses of its stored data. Only one test at a time can use them.
struct Fixture {
    config: electrode_replica::Group,
    // Field order matters: the processes exit before their directories are removed and the lock is released.
    replicas: Vec<ReplicaProcess>,
    dir: TempDir,
    program: PathBuf,
    _address_lock: TcpListener,
}

impl Fixture {
    /// Copies the configuration and data directories in `from`.
    fn copy(from: &Path) -> Self {
        let lock =
            wait_for("the lock on the fixed addresses", || TcpListener::bind("127.83.19.100:7411").ok());
        let dir = tempfile::tempdir().unwrap();
        copy_files(from, dir.path());
        for replica in ["r0", "r1", "r2", "r3"].iter().filter(|replica| from.join(replica).exists()) {
            copy_files(&from.join(replica), &dir.path().join(replica));
        }
        let config = electrode_replica::Group::load_partial(dir.path().join("cluster.toml")).unwrap();
        Self { config, replicas: Vec::new(), dir, program: crate::common::program(), _address_lock: lock }
    }

    fn data(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("r{id}"))
    }

    fn open(&self, id: usize) -> Opened {
        let (mode, hash) = (self.config.durability, self.config.config_hash());
        storage::open(&self.data(id), mode, ReplicaId(id as u8), hash, false)
            .unwrap_or_else(|error| panic!("replica {id}: {error}"))
    }

    fn membership(&self) -> Membership {
        Membership::connect(&self.config).unwrap()
    }

    fn resp(&self, id: usize) -> SocketAddr {
        (self.config.replicas[id].ip(), 7412).into()
    }

    fn replica(&self, id: usize, options: &[&str]) -> ReplicaProcess {
        let mut program = Program::new(&self.program);
        program.args(["replica", "--backend", "udp", "--id", &id.to_string(), "--config"]);
        program.arg(self.dir.path().join("cluster.toml")).arg("--data-dir").arg(self.data(id));
        program.arg("--resp").arg(self.resp(id).to_string()).args(options);
        ReplicaProcess::spawn(program, &self.dir.path().join(format!("r{id}.log"))).unwrap()
    }

    fn start(&mut self, options: &[&str]) {
        self.replicas = (0..self.config.replicas.len()).map(|id| self.replica(id, options)).collect();
    }

    /// Waits until the group has a leader and all replicas have the same state, and returns their statuses.
    fn await_converged(&mut self) -> Vec<NodeStatus> {
        let mut client = Client::open(Group::new(&self.config)).unwrap();
        wait_for("the replicas to converge", || {
            for replica in &mut self.replicas {
                let exit_status = replica.exited().unwrap();
                assert!(exit_status.is_none(), "a replica exited: {}", replica.log_tail());
            }
            let all = client.statuses(Duration::from_secs(1)).unwrap();
            let all: Vec<_> = all.into_iter().collect::<Option<_>>()?;
            have_converged(&all).then_some(all)
        })
    }
}

/// Sends the first request of [`SESSION`] and returns its result.
fn send_first_request(group: &Group) -> i64 {
    let socket = open_socket(group).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let (mut command, mut datagram) = (Vec::new(), [0; 2048]);
    FIRST_REQUEST.encode(&mut command).unwrap();
    let group = group.clone().with_timeout(TIMEOUT);
    let ticket = serde_json::from_value(serde_json::json!({"session": SESSION, "number": 1})).unwrap();
    let mut session = Session::of_ticket(ticket);
    session.begin(&group, &command, Instant::now());
    let mut step = Step::Send;
    loop {
        match step {
            Step::Send => {
                let target = group.members()[session.target()];
                session.packets().for_each(|packet| drop(socket.send_to(packet, target)));
            }
            Step::Failed(error) => panic!("{error}"),
            Step::Wait(_) | Step::Done => {}
        }
        step = session.on_time(&group, Instant::now());
        let Ok(length) = socket.recv(&mut datagram) else { continue };
        let Some(packet) = group.parse(&datagram[..length]) else { continue };
        step = session.on_packet(&group, &packet, Instant::now());
        if step == Step::Done {
            let Ok(Outcome::Integer(number)) = Outcome::parse(session.result(&packet)) else { panic!() };
            return number;
        }
    }
}

/// Replays the snapshot and the log up to `upto`. Returns the state and the last applied op.
fn replay(opened: &Opened, upto: OpNumber) -> (Service<electrode_store::KvStore>, OpNumber) {
    let (mut service, mut applied) = match &opened.snapshot {
        Some((op, bytes)) => {
            let (service, restored) = Service::restore(bytes, CLIENT_SESSIONS_MAX).unwrap();
            assert_eq!(restored, *op);
            (service, restored)
        }
        None => (Service::new(CLIENT_SESSIONS_MAX), OpNumber(0)),
    };
    for entry in &opened.log {
        let (time_ms, requests) = batch::open(&entry.payload).unwrap();
        for (op, request) in (entry.first.0..).map(OpNumber).zip(requests) {
            if applied < op && op <= upto {
                let _ = service.apply(op, time_ms, request.unwrap());
                applied = op;
            }
        }
    }
    (service, applied)
}

fn expected(name: &str) -> Expected {
    toml::from_str(&std::fs::read_to_string(old_data(name).join("written.toml")).unwrap()).unwrap()
}

#[test]
fn group_resumes_from_old_data() {
    resume("a601d3f/disk");
}

#[test]
fn changed_membership_survives_upgrade() {
    [
        "f95738f/disk",
        "7a7c6d0b/disk",
        "c4d90048/disk",
        "034d666d/disk",
        "09c2914a/disk",
        "bea93fac/disk",
        "4d5239bc/disk",
    ]
    .into_iter()
    .for_each(check_membership);
}

/// These replicas were killed during another boot, so they assume a power cut. Their sync marks show that it lost nothing.
#[test]
fn recovered_process_group_survives_upgrade() {
    for name in
        ["c4d90048/process", "034d666d/process", "09c2914a/process", "bea93fac/process", "4d5239bc/process"]
    {
        let shutdown = std::fs::read_to_string(old_data(name).join("r0/process.json")).unwrap();
        assert!(shutdown.contains("\"synced\": false"), "{shutdown}");
        check_membership(name);
    }
}

fn check_membership(name: &str) {
    let mut fixture = resume(name);
    let members = fixture.membership().list().unwrap();
    assert_eq!(members.iter().map(|member| member.votes).collect::<Vec<_>>(), [true, true, false, true]);
    // Replicas 0 and 3 are a quorum of the stored voters, but not of the voters in cluster.toml.
    fixture.replicas[1..3].iter_mut().for_each(|replica| replica.kill().unwrap());
    let mut client = Client::open(Group::new(&fixture.config).with_timeout(TIMEOUT)).unwrap();
    client.put(b"after", b"upgrade").unwrap();
}

/// Starts a group from a copy of stored directories, and checks its keys, expiry times and client table.
fn resume(name: &str) -> Fixture {
    let expected = expected(name);
    let mut fixture = Fixture::copy(&old_data(name));
    fixture.start(&[]);
    let statuses = fixture.await_converged();
    for (status, incarnation) in statuses.iter().zip(&expected.incarnations) {
        assert!(status.node.incarnation > *incarnation, "the incarnation must increase");
        assert!(status.replica.view > View(expected.view), "a restarted leader must leave its view");
        assert!(status.replica.applied >= OpNumber(expected.op));
        assert_eq!(
            status.replica.digest.to_string()[16..],
            expected.digest[16..],
            "the contents are the same"
        );
    }

    let mut redis = Redis::connect(fixture.resp(1));
    assert_eq!(redis.call(&["DBSIZE"]), format!(":{}", expected.keys.len()));
    for (key, value) in &expected.keys {
        assert_eq!(redis.call(&["GET", key]), *value, "{key}");
        let ttl: i64 = redis.call(&["PTTL", key])[1..].parse().unwrap();
        let has_deadline = key == "expires";
        assert!(if has_deadline { ttl > 0 } else { ttl == -1 }, "{key} has {ttl} ms left");
    }

    let group = Group::new(&fixture.config);
    assert_eq!(send_first_request(&group), 5, "a request that was answered is not executed again");
    assert_eq!(redis.call(&["INCRBY", "counter", "1"]), ":13");
    fixture
}

mod releases {
    use super::*;

    /// The groups are at the protocol versions 1 to 4.
    #[test]
    #[ignore = "needs the program of another release: scripts/releases runs it"]
    fn upgraded_and_rolled_back_at_every_protocol_version() {
        let old = PathBuf::from(std::env::var_os("ELECTRODE_OLD_PROGRAM").expect("scripts/releases sets it"));
        for (name, version) in
            [("a601d3f/disk", 1), ("f95738f/disk", 2), ("bea93fac/disk", 3), ("4d5239bc/disk", 4)]
        {
            let mut fixture = Fixture::copy(&old_data(name));
            let new = std::mem::replace(&mut fixture.program, old.clone());
            fixture.start(&[]);
            fixture.await_converged();
            let (members, mut counter) = (fixture.replicas.len(), 12);
            let client = electrode_replica::RawClient::connect(&fixture.config).unwrap();
            let watch = || client.watch_changes(b"counter".into()).wait();
            assert_eq!(watch(), Err(electrode_replica::Reason::WatchUnsupported));
            for (program, id) in
                [&new, &old].into_iter().flat_map(|program| (0..members).map(move |id| (program, id)))
            {
                fixture.program = program.clone();
                fixture.replicas[id].stop_gracefully(TIMEOUT);
                fixture.replicas[id] = fixture.replica(id, &[]);
                fixture.await_converged();
                for member in 0..members {
                    counter += 1;
                    assert_eq!(
                        Redis::connect(fixture.resp(member)).call(&["INCR", "counter"]),
                        format!(":{counter}")
                    );
                }
                if (program, id) == (&new, members - 1) {
                    assert_eq!(
                        watch(),
                        Err(electrode_replica::Reason::WatchRefused),
                        "the store has no watches"
                    );
                }
            }
            let mut status = Program::new(&new);
            let output = status.args(["client", "status"]).current_dir(&fixture.dir).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert_eq!(
                text.matches(&format!("protocol version {version}")).count(),
                members,
                "{name}: {text}"
            );
        }
    }
}

#[test]
fn replay_reproduces_old_state() {
    [
        "a601d3f/disk",
        "f95738f/disk",
        "7a7c6d0b/disk",
        "c4d90048/disk",
        "034d666d/disk",
        "09c2914a/disk",
        "bea93fac/disk",
        "4d5239bc/disk",
    ]
    .into_iter()
    .for_each(check_replay);
}

fn check_replay(name: &str) {
    let expected = expected(name);
    let fixture = Fixture::copy(&old_data(name));
    for id in 0..fixture.config.replicas.len() {
        let opened = fixture.open(id);
        assert!(opened.warnings.is_empty() && !opened.is_first_start, "{:?}", opened.warnings);
        let (service, applied) = replay(&opened, OpNumber(expected.op));
        assert_eq!((applied, service.digest().to_string()), (OpNumber(expected.op), expected.digest.clone()));
        let (snapshot_op, _) = opened.snapshot.expect("there is a snapshot");
        assert!(OpNumber(0) < snapshot_op && snapshot_op < applied, "some ops are only in the log");
        assert_eq!(service.keys(), expected.keys.len());
    }
}

#[test]
fn memory_mode_keeps_persisted_view() {
    let mut fixture = Fixture::copy(&old_data("a601d3f/memory"));
    assert_eq!(fixture.config.durability, Durability::Memory);
    for id in 0..3 {
        let persisted = fixture.open(id).persisted;
        assert!(persisted.id == ReplicaId(id as u8) && persisted.view > View(0));
        assert!(persisted.storage_id > 0 && persisted.incarnation > persisted.storage_id);
        assert_eq!(
            persisted.peer_storage_ids.iter().filter(|storage_id| **storage_id > 0).count(),
            2,
            "both peers are recorded"
        );
    }
    // All replicas lost their logs. Mistaking this for a first start would silently form an empty group.
    let mut refused = fixture.replica(0, &["--bootstrap"]);
    wait_for("the refusal", || refused.exited().unwrap());
    assert!(refused.log_tail().contains("already formed"), "{}", refused.log_tail());
    fixture.start(&[]);
    let output = wait_for("a replica to exit", || {
        let mut replicas = fixture.replicas.iter_mut();
        replicas.find_map(|replica| replica.exited().unwrap().map(|_| replica.log_tail()))
    });
    assert!(output.contains("the state is lost"), "{output}");
}

#[test]
#[ignore = "records the data of a release: see old_data/README.md"]
fn write_data() {
    let to = PathBuf::from(std::env::var_os("OLD_DATA_TO").expect("set OLD_DATA_TO"));
    write_group(&to.join("disk"), Durability::Disk);
    write_group(&to.join("process"), Durability::Process);
}

fn write_group(to: &Path, durability: Durability) {
    let members: Vec<SocketAddr> = (1..=4).map(|host| ([127, 83, 19, host], 7411).into()).collect();
    std::fs::create_dir_all(to).unwrap();
    // Replica 3 starts as a learner.
    let mut config = electrode_replica::Group::new(83, members);
    config.durability = durability;
    config.observers = 1;
    config.save(&to.join("cluster.toml")).unwrap();
    let mut fixture = Fixture::copy(to);
    fixture.program = std::env::var_os("ELECTRODE_OLD_PROGRAM").map_or(fixture.program, PathBuf::from);
    fixture.start(&["--bootstrap"]);
    fixture.await_converged();
    // One membership change goes into the snapshot, and one into the log after it.
    fixture.membership().promote(3).unwrap();
    write_snapshot_keys(&fixture);
    fixture.await_converged();
    take_snapshots(&mut fixture);
    if durability == Durability::Process {
        start_new_timeline(&mut fixture);
    }
    fixture.membership().demote(2).unwrap();
    write_log_keys_and_record(&mut fixture, to);
    let mut client = Client::open(Group::new(&fixture.config)).unwrap();
    let client = client.status_client().unwrap();
    wait_for("the last syncs", || {
        client.statuses(Duration::from_secs(1)).unwrap();
        let is_synced = |id: usize| match durability {
            Durability::Process => {
                client.last_acks()[id].is_some_and(|status| status.acks == AckMode::AfterSync)
            }
            _ => fixture.data(id).join("watermark").exists(),
        };
        (0..4).all(is_synced).then_some(())
    });
    // Dropping a replica stops it cleanly, after which `process` would have no use for its sync mark.
    if durability == Durability::Process {
        fixture.replicas.iter_mut().for_each(|replica| replica.kill().unwrap());
    }
    fixture.replicas.clear();
    (0..4).for_each(|id| copy_files(&fixture.data(id), &to.join(format!("r{id}"))));
}

fn write_snapshot_keys(fixture: &Fixture) {
    let mut redis = Redis::connect(fixture.resp(0));
    assert_eq!(send_first_request(&Group::new(&fixture.config)), 5);
    assert_eq!(redis.call(&["INCRBY", "counter", "6"]), ":11");
    assert_eq!(redis.call(&["MSET", "early", "bird", "empty", "", "key with blanks", "1 2"]), "+OK");
}

/// Wipes and replaces each replica, so that it receives and stores a snapshot. Triggering a regular snapshot
/// would take 64 MiB of writes, which is too much for test data.
fn take_snapshots(fixture: &mut Fixture) {
    for id in 0..fixture.config.replicas.len() {
        // Wait until the other replicas have compacted their in-memory logs. Until then, they would send log
        // entries instead of a snapshot.
        std::thread::sleep(Duration::from_secs(2));
        replace(fixture, id..id + 1);
        fixture.await_converged();
    }
}

fn replace(fixture: &mut Fixture, ids: Range<usize>) {
    fixture.replicas[ids.clone()].iter_mut().for_each(|replica| replica.kill().unwrap());
    for id in ids {
        std::fs::remove_dir_all(fixture.data(id)).unwrap();
        fixture.replicas[id] = fixture.replica(id, &["--replace"]);
    }
}

/// Recovers the group after three of its four voters have lost their directories.
fn start_new_timeline(fixture: &mut Fixture) {
    replace(fixture, 1..4);
    wait_for("the recovery", || fixture.membership().recover(false).ok().flatten());
    fixture.await_converged();
}

/// Writes the keys that are only in the log, and records the expected state.
fn write_log_keys_and_record(fixture: &mut Fixture, to: &Path) {
    fixture.await_converged();
    let mut redis = Redis::connect(fixture.resp(0));
    let long: String = (0..1000).map(|number| format!("{number} ")).collect();
    assert_eq!(redis.call(&["SET", "long", &long]), "+OK");
    assert_eq!(redis.call(&["APPEND", "early", " and worm"]), ":13");
    assert_eq!(redis.call(&["INCR", "counter"]), ":12");
    assert_eq!(redis.call(&["SET", "expires", "in 2100", "PXAT", "4102444800000"]), "+OK");
    let keys = ["counter", "early", "empty", "expires", "key with blanks", "long"];
    let keys: BTreeMap<_, _> = keys.map(|key| (key.to_owned(), redis.call(&["GET", key]))).into();
    let statuses = fixture.await_converged();
    let expected = Expected {
        op: statuses[0].replica.applied.0,
        digest: statuses[0].replica.digest.to_string(),
        view: statuses[0].replica.view.0,
        incarnations: statuses.iter().map(|status| status.node.incarnation).collect(),
        keys,
    };
    std::fs::write(to.join("written.toml"), toml::to_string(&expected).unwrap()).unwrap();
}
