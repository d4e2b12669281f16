//! Runs client libraries with their default settings through an election, a partition, an overload and a planned stop.
//!
//! Round N of a client increments its key `N:single`, and then its keys `N:first` and `N:second` in a pipeline. It
//! reports whether all that succeeded. No key may ever exceed 1, and the client must resume while the fault lasts.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::balancer::Balancer;
use crate::harness::*;

/// The directory in which `scripts/test --full` has installed the libraries.
const LIBRARIES: &str = "ELECTRODE_REDIS_CLIENTS";

/// Reports the outcome of a round, and returns whether the client should continue.
type Report<'a> = &'a (dyn Fn(bool) -> bool + Sync);

fn run_through_faults(client: impl FnOnce(SocketAddr, Report<'_>) + Send) {
    let mut spec = virtual_hosts(3, BackendChoice::Udp);
    (spec.resp_port, spec.durability) = (Some(free_ports(3)), Durability::Disk);
    let mut cluster = start(spec);
    let balancer = Balancer::start((0..3).map(|id| cluster.resp_address(id).unwrap()).collect());
    // A crash of the client's own replica would leave requests unanswered, as a crash of Redis does.
    let first_leader = leader(&cluster);
    let home = (first_leader + 1) % 3;
    balancer.preferred.store(home, Relaxed);
    let (outcomes, stop) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let report = |succeeded| {
        outcomes.lock().unwrap().push(succeeded);
        !stop.load(Relaxed)
    };
    let await_rounds = |what: &str| {
        let successes = || outcomes.lock().unwrap().iter().filter(|succeeded| **succeeded).count();
        let goal = successes() + 50;
        wait_until(what, || successes() >= goal);
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| client(balancer.address, &report));
        await_rounds("rounds");

        cluster.kill(first_leader).unwrap();
        await_rounds("rounds after the election");
        restart(&mut cluster, first_leader);

        cluster.fabric().unwrap().set_host_link(home, false).unwrap();
        await_rounds("rounds during the partition");
        cluster.fabric().unwrap().set_host_link(home, true).unwrap();
        await_ready(&mut cluster);

        with_overload(&cluster, || await_rounds("rounds during the overload"));

        for id in 0..3 {
            cluster.stop_gracefully(id);
            await_rounds("rounds during a planned stop");
            restart(&mut cluster, id);
        }
    });
    let mut redis = connect_redis(&cluster, 0);
    for (round, succeeded) in outcomes.into_inner().unwrap().into_iter().enumerate() {
        for key in ["single", "first", "second"] {
            let value = redis.call(&["GET", &format!("{round}:{key}")]);
            assert!(value == "1" || value == "(nil)" && !succeeded, "{round}:{key} is {value}");
        }
    }
}

/// Saturates the group with large writes, and with scripts that conflict on one key.
fn with_overload(cluster: &Cluster, action: impl FnOnce()) {
    let (stop, value) = (AtomicBool::new(false), "v".repeat(200_000));
    let script = "local n = redis.call('incr', KEYS[1]) for i = 1, 200000 do end return n";
    let commands = [&["SET", "large", &value][..], &["EVAL", script, "1", "hot"], &["INCR", "hot"]];
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for n in 0..27 {
            let (mut redis, command, stop) = (connect_redis(cluster, n % 3), commands[n / 9], &stop);
            scope.spawn(move || while !stop.load(Relaxed) && !redis.call(command).is_empty() {});
        }
        action();
    });
}

/// Runs a program that gets the balancer's port as its last argument, and prints `ok` or an error for each round.
fn run_program(program: &str, arguments: &[&str]) {
    require_root!();
    let Some(libraries) = std::env::var_os(LIBRARIES).map(PathBuf::from) else {
        return electrode_testkit::skip(
            &electrode_testkit::test_name(),
            format_args!("{LIBRARIES} is not set"),
        );
    };
    let mut command = Command::new(program);
    command.env("PYTHONPATH", libraries.join("python")).env("NODE_PATH", libraries.join("node_modules"));
    run_through_faults(|address, report| {
        command.args(arguments).arg(address.port().to_string()).stdout(Stdio::piped());
        let mut child = KillOnDrop(command.spawn().unwrap());
        for line in BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if line != "ok" {
                println!("{line}");
            }
            if !report(line == "ok") {
                return;
            }
        }
        panic!("the client has exited");
    });
}

#[test]
#[ignore = "release tier"]
fn redis_py() {
    run_program("python3", &["-uc", include_str!("rounds.py")]);
}

#[test]
#[ignore = "release tier"]
fn ioredis() {
    run_program("node", &["-e", include_str!("rounds.js"), "ioredis"]);
}

#[test]
#[ignore = "release tier"]
fn node_redis() {
    run_program("node", &["-e", include_str!("rounds.js"), "redis"]);
}

/// A synchronous connection never reconnects, so the application opens a new one when the library says so.
#[test]
#[ignore = "release tier"]
fn redis_rs() {
    require_root!();
    run_through_faults(|address, report| {
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        let mut connection = None;
        for round in 0.. {
            let mut run = || {
                let redis = match &mut connection {
                    Some(redis) => redis,
                    None => connection.insert(client.get_connection()?),
                };
                redis::Cmd::incr(format!("{round}:single"), 1).exec(redis)?;
                redis::pipe().incr(format!("{round}:first"), 1).incr(format!("{round}:second"), 1).exec(redis)
            };
            let result = run();
            connection.take_if(|_| result.as_ref().is_err_and(redis::RedisError::is_unrecoverable_error));
            if !report(result.is_ok()) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    });
}
