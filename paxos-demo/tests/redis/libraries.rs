//! Client libraries as applications use them, while one leader after the other is killed.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use paxos_demo::linearize::number::{Answer, Request};
use paxos_demo::linearize::transaction::{NumberKeys, Transaction};
use paxos_demo::linearize::{BUDGET, Operation, check};
use redis::{Commands, Connection, ExistenceCheck, Script, SetExpiry, SetOptions};

use super::common::{PATIENCE, StopOnDrop, free_ports, loopback, start, wait_for};

const CLIENTS: usize = 4;

/// What a client is told, and tells.
struct Stage {
    stop: AtomicBool,
    done: AtomicU64,
}

impl Stage {
    /// Counts a round; whether there is another one.
    fn goes_on(&self) -> bool {
        self.done.fetch_add(1, Ordering::Relaxed);
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Runs clients of two replicas that stay. The first two leaders die, with `rounds` before, between and after.
fn through_killed_leaders<T: Send>(
    rounds: u64,
    client: impl Fn(SocketAddr, &Stage) -> T + Sync,
    judge: impl FnOnce(Connection, Vec<T>),
) {
    let mut spec = loopback(5);
    spec.resp_port = Some(free_ports(5));
    // Every request has an answer, however busy the machine is.
    spec.timeouts.request_timeout_ms = PATIENCE.as_millis() as u64;
    let mut cluster = start(spec);
    // The first of them leads in the end.
    let addresses = [2, 3].map(|id| cluster.resp_address(id).unwrap());
    let stage = Stage { stop: AtomicBool::new(false), done: AtomicU64::new(0) };
    // Scripts are taken once a leader has seen all members.
    wait_for("WATCH", || redis::cmd("WATCH").arg("k").exec(&mut connect(addresses[0])).ok());
    let results = std::thread::scope(|scope| {
        let (stop, client, stage) = (StopOnDrop(&stage.stop), &client, &stage);
        let clients: Vec<_> =
            (0..CLIENTS).map(|n| scope.spawn(move || client(addresses[n % 2], stage))).collect();
        for leader in [Some(0), Some(1), None] {
            let goal = stage.done.load(Ordering::Relaxed) + rounds;
            let has_failed = || clients.iter().any(|client| client.is_finished());
            wait_for("rounds", || (stage.done.load(Ordering::Relaxed) >= goal || has_failed()).then_some(()));
            leader.into_iter().for_each(|id| cluster.kill(id).unwrap());
        }
        assert!(!clients.iter().any(|client| client.is_finished()), "a client has failed");
        drop(stop);
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    judge(connect(addresses[1]), results);
}

fn connect(address: SocketAddr) -> Connection {
    redis::Client::open(format!("redis://{address}/1")).unwrap().get_connection().unwrap()
}

/// Each client has told how many rounds it made, and how often the limiter let it pass.
fn each_round_counts_once(mut redis: Connection, told: Vec<[u64; 2]>) {
    let [rounds, passed] = [0, 1].map(|at| told.iter().map(|one| one[at]).sum::<u64>());
    let counted: Vec<u64> = redis.mget(&["piped", "left", "right", "watched", "locked"]).unwrap();
    assert_eq!((counted, passed), (vec![rounds; 5], 75));
}

#[test]
fn pipelines_locks_and_a_limiter_of_redis_py() {
    // The one that Debian's packages are for.
    let python = || Command::new("/usr/bin/python3");
    if !python().args(["-c", "import redis, limits"]).output().is_ok_and(|output| output.status.success()) {
        return electrode_testkit::skip("redis-py", "install Debian's python3-redis and python3-limits");
    }
    let client = |address: SocketAddr, stage: &Stage| {
        let arguments = ["-uc", include_str!("libraries.py"), &format!("redis://{address}/1")];
        let mut child =
            python().args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let [mut rounds, mut passed] = [0, 0];
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            (rounds, passed) = (rounds + 1, passed + line.unwrap().parse::<u64>().unwrap());
            child.stdin.take_if(|_| !stage.goes_on());
        }
        assert!(child.wait().unwrap().success());
        [rounds, passed]
    };
    through_killed_leaders(30, client, each_round_counts_once);
}

#[test]
fn pipelines_locks_and_a_limiter_of_redis_rs() {
    let (release, limit) = (Script::new(super::scripts::RELEASE), Script::new(super::scripts::LIMIT));
    let client = |address, stage: &Stage| {
        let (redis, token) = (&mut connect(address), fastrand::u64(..));
        let [mut rounds, mut passed] = [0, 0];
        while stage.goes_on() {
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

            let free =
                SetOptions::default().conditional_set(ExistenceCheck::NX).with_expiration(SetExpiry::EX(600));
            while !redis.set_options::<_, _, bool>("lock", token, free.clone()).unwrap() {
                std::thread::sleep(Duration::from_millis(1));
            }
            redis::Cmd::set("locked", next(redis, "locked")).exec(redis).unwrap();
            assert!(release.key("lock").arg(token).invoke::<bool>(redis).unwrap());

            passed += u64::from(limit.key("limit").arg(75).arg(600_000).invoke::<u64>(redis).unwrap() == 0);
            rounds += 1;
        }
        [rounds, passed]
    };
    through_killed_leaders(30, client, each_round_counts_once);
}

const KEYS: usize = 4;
/// Reads one key, and adds to another one.
const READ_AND_ADD: &str = "return {redis.call('get', KEYS[1]), redis.call('incrby', KEYS[2], ARGV[1])}";

/// Any transaction, in any of the ways that there are; its answers unless it was turned down.
fn transact(redis: &mut Connection) -> (Transaction, Option<Vec<Option<i64>>>) {
    let (a, b, by) = (fastrand::usize(..KEYS), fastrand::usize(..KEYS), fastrand::i64(1..1 << 20));
    let mut transaction =
        Transaction { relies_on: Vec::new(), requests: vec![(a, Request::Get), (b, Request::IncrBy(by))] };
    let answers = match fastrand::u8(..5) {
        0 => {
            transaction.requests = (0..KEYS).map(|key| (key, Request::Get)).collect();
            redis.mget(Vec::from_iter(0..KEYS))
        }
        1 => Script::new(READ_AND_ADD).key(a).key(b).arg(by).invoke(redis),
        2 => redis::pipe().atomic().cmd("GETEX").arg(a).incr(b, by).query(redis),
        way => {
            if way == 3 {
                let key = fastrand::usize(..KEYS);
                redis::cmd("WATCH").arg(key).exec(redis).unwrap();
                transaction.relies_on.push((key, redis.get(key).unwrap()));
            }
            transaction.requests[0].1 = Request::IncrBy(-by);
            redis::pipe().atomic().decr(a, by).incr(b, by).query(redis)
        }
    };
    match answers {
        Err(error) if error.to_string().contains("concurrent writes to these keys; nothing was applied") => {
            (transaction, None)
        }
        answers => (transaction, answers.unwrap()),
    }
}

#[test]
fn transactions_and_scripts_are_strictly_serializable() {
    let clock = AtomicU64::new(0);
    let client = |address, stage: &Stage| {
        let (mut redis, mut history) = (connect(address), Vec::<Operation<NumberKeys<KEYS>>>::new());
        while stage.goes_on() {
            let called = clock.fetch_add(1, Ordering::SeqCst);
            let (request, Some(answers)) = transact(&mut redis) else { continue };
            let answers =
                answers.into_iter().map(|number| number.map_or(Answer::Absent, Answer::Number)).collect();
            history.push(Operation {
                called,
                request,
                answered: Some((clock.fetch_add(1, Ordering::SeqCst), answers)),
            });
        }
        history
    };
    through_killed_leaders(1000, client, |_, histories| {
        let history = histories.concat();
        assert!(history.len() > 2000, "{} are too few to say anything", history.len());
        check(&history, BUDGET).unwrap_or_else(|failure| panic!("{failure}"));
    });
}
