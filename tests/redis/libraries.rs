//! Runs real Redis client libraries while successive leaders are killed.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use paxos_demo::simulate::linearize::number::{Answer, Request};
use paxos_demo::simulate::linearize::transaction::{NumberKeys, Transaction};
use paxos_demo::simulate::linearize::{BUDGET, Operation, check};
use redis::{Commands, Connection, ExistenceCheck, Script, SetExpiry, SetOptions};

use super::common::{StopOnDrop, TIMEOUT, free_ports, loopback, start, wait_for};

const CLIENTS: usize = 4;

/// The progress counter and stop flag that the test shares with its clients.
struct Progress {
    stop: AtomicBool,
    done: AtomicU64,
}

impl Progress {
    /// Counts one round of a client's workload, and returns whether the client should continue.
    fn next_round(&self) -> bool {
        self.done.fetch_add(1, Ordering::Relaxed);
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Runs clients against two replicas that stay up, and kills the first two leaders in turn. The clients
/// complete `rounds` rounds of their workload before, between and after the kills.
fn run_with_failovers<T: Send>(
    rounds: u64,
    client: impl Fn(SocketAddr, &Progress) -> T + Sync,
    verify: impl FnOnce(Connection, Vec<T>),
) {
    let mut spec = loopback(5);
    spec.resp_port = Some(free_ports(5));
    // Requests must not time out on a busy machine.
    spec.timeouts.request_timeout_ms = TIMEOUT.as_millis() as u64;
    let mut cluster = start(spec);
    // Replica 2 is the final leader.
    let addresses = [2, 3].map(|id| cluster.resp_address(id).unwrap());
    let progress = Progress { stop: AtomicBool::new(false), done: AtomicU64::new(0) };
    // WATCH and scripts are accepted once the leader has heard from all members.
    wait_for("WATCH", || redis::cmd("WATCH").arg("k").exec(&mut connect(addresses[0])).ok());
    let results = std::thread::scope(|scope| {
        let (stop, client, progress) = (StopOnDrop(&progress.stop), &client, &progress);
        let clients: Vec<_> =
            (0..CLIENTS).map(|n| scope.spawn(move || client(addresses[n % 2], progress))).collect();
        for leader in [Some(0), Some(1), None] {
            let goal = progress.done.load(Ordering::Relaxed) + rounds;
            let has_failed = || clients.iter().any(|client| client.is_finished());
            wait_for("rounds", || {
                (progress.done.load(Ordering::Relaxed) >= goal || has_failed()).then_some(())
            });
            leader.into_iter().for_each(|id| cluster.kill(id).unwrap());
        }
        assert!(!clients.iter().any(|client| client.is_finished()), "a client has failed");
        drop(stop);
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    verify(connect(addresses[1]), results);
}

fn connect(address: SocketAddr) -> Connection {
    redis::Client::open(format!("redis://{address}/1")).unwrap().get_connection().unwrap()
}

/// Asserts that every counter was incremented once per round, and that the rate limiter admitted exactly its
/// limit. Each report holds a client's number of rounds and of admitted requests.
fn assert_exactly_once(mut redis: Connection, reports: Vec<[u64; 2]>) {
    let [rounds, admitted] = [0, 1].map(|at| reports.iter().map(|report| report[at]).sum::<u64>());
    let counted: Vec<u64> = redis.mget(&["piped", "left", "right", "watched", "locked"]).unwrap();
    assert_eq!((counted, admitted), (vec![rounds; 5], 75));
}

#[test]
fn redis_py_pipelines_locks_and_rate_limiter() {
    // Debian's packages are installed for this interpreter.
    let python = || Command::new("/usr/bin/python3");
    if !python().args(["-c", "import redis, limits"]).output().is_ok_and(|output| output.status.success()) {
        return electrode_testkit::skip("redis-py", "install Debian's python3-redis and python3-limits");
    }
    let client = |address: SocketAddr, progress: &Progress| {
        let arguments = ["-uc", include_str!("libraries.py"), &format!("redis://{address}/1")];
        let mut child =
            python().args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let [mut rounds, mut admitted] = [0, 0];
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            (rounds, admitted) = (rounds + 1, admitted + line.unwrap().parse::<u64>().unwrap());
            child.stdin.take_if(|_| !progress.next_round());
        }
        assert!(child.wait().unwrap().success());
        [rounds, admitted]
    };
    run_with_failovers(30, client, assert_exactly_once);
}

#[test]
fn redis_rs_pipelines_locks_and_rate_limiter() {
    let (release, limit) = (Script::new(super::scripts::RELEASE), Script::new(super::scripts::LIMIT));
    let client = |address, progress: &Progress| {
        let (redis, token) = (&mut connect(address), fastrand::u64(..));
        let [mut rounds, mut admitted] = [0, 0];
        while progress.next_round() {
            redis::pipe().incr("piped", 3).decr("piped", 2).exec(redis).unwrap();
            let (left, right): (u64, u64) =
                redis::pipe().atomic().incr("left", 1).incr("right", 1).query(redis).unwrap();
            assert_eq!(left, right);
            let next =
                |redis: &mut Connection, key| redis.get::<_, Option<u64>>(key).unwrap().unwrap_or(0) + 1;
            let () = redis::transaction(redis, &["watched"], |redis, pipe| {
                pipe.set("watched", next(redis, "watched")).query(redis)
            })
            .unwrap();

            let lock_options =
                SetOptions::default().conditional_set(ExistenceCheck::NX).with_expiration(SetExpiry::EX(600));
            while !redis.set_options::<_, _, bool>("lock", token, lock_options.clone()).unwrap() {
                std::thread::sleep(Duration::from_millis(1));
            }
            redis::Cmd::set("locked", next(redis, "locked")).exec(redis).unwrap();
            assert!(release.key("lock").arg(token).invoke::<bool>(redis).unwrap());

            admitted += u64::from(limit.key("limit").arg(75).arg(600_000).invoke::<u64>(redis).unwrap() == 0);
            rounds += 1;
        }
        [rounds, admitted]
    };
    run_with_failovers(30, client, assert_exactly_once);
}

const KEYS: usize = 4;
/// Reads one key, and adds to another one.
const READ_AND_ADD: &str = "return {redis.call('get', KEYS[1]), redis.call('incrby', KEYS[2], ARGV[1])}";

/// Runs a random transaction through MGET, a script or MULTI. Returns it with its results, or with `None` if it was aborted.
fn transact(redis: &mut Connection) -> (Transaction, Option<Vec<Option<i64>>>) {
    let (a, b, delta) = (fastrand::usize(..KEYS), fastrand::usize(..KEYS), fastrand::i64(1..1 << 20));
    let mut transaction =
        Transaction { relies_on: Vec::new(), requests: vec![(a, Request::Get), (b, Request::IncrBy(delta))] };
    let results = match fastrand::u8(..5) {
        0 => {
            transaction.requests = (0..KEYS).map(|key| (key, Request::Get)).collect();
            redis.mget(Vec::from_iter(0..KEYS))
        }
        1 => Script::new(READ_AND_ADD).key(a).key(b).arg(delta).invoke(redis),
        2 => redis::pipe().atomic().cmd("GETEX").arg(a).incr(b, delta).query(redis),
        variant => {
            if variant == 3 {
                let key = fastrand::usize(..KEYS);
                redis::cmd("WATCH").arg(key).exec(redis).unwrap();
                // Tell the checker that the transaction commits only if the key still has this value.
                transaction.relies_on.push((key, redis.get(key).unwrap()));
            }
            transaction.requests[0].1 = Request::IncrBy(-delta);
            redis::pipe().atomic().decr(a, delta).incr(b, delta).query(redis)
        }
    };
    match results {
        Err(error) if error.to_string().contains("concurrent writes to these keys; nothing was applied") => {
            (transaction, None)
        }
        results => (transaction, results.unwrap()),
    }
}

#[test]
fn transactions_and_scripts_are_strictly_serializable() {
    let clock = AtomicU64::new(0);
    let client = |address, progress: &Progress| {
        let (mut redis, mut history) = (connect(address), Vec::<Operation<NumberKeys<KEYS>>>::new());
        while progress.next_round() {
            let called = clock.fetch_add(1, Ordering::SeqCst);
            let (request, Some(results)) = transact(&mut redis) else { continue };
            let results =
                results.into_iter().map(|number| number.map_or(Answer::Absent, Answer::Number)).collect();
            history.push(Operation {
                called,
                request,
                answered: Some((clock.fetch_add(1, Ordering::SeqCst), results)),
            });
        }
        history
    };
    run_with_failovers(1000, client, |_, histories| {
        let history = histories.concat();
        assert!(history.len() > 2000, "only {} operations", history.len());
        check(&history, BUDGET).unwrap_or_else(|failure| panic!("{failure}"));
    });
}
