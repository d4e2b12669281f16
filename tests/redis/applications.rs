//! Application scenarios across replicas: rate limiters on a hot key, loaded scripts, bulk deletes, and
//! disconnecting during an outage.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use electrode_replica::Durability;

use super::common::{StopOnDrop, TIMEOUT, wait_for, with_long_timeouts};
use super::scripts::RELEASE;
use super::*;

const COUNT: &str = "local n = redis.call('incr', KEYS[1]) redis.call('pexpire', KEYS[1], 600000) return n";
const DELETE: &str = "local cursor, deleted = '0', 0
    repeat
        local step = redis.call('scan', cursor, 'match', ARGV[1], 'count', 100)
        cursor = step[1]
        if #step[2] > 0 then deleted = deleted + redis.call('del', unpack(step[2])) end
    until cursor == '0'
    return deleted";

/// Starts a `disk` mode cluster in which views can change, but requests do not time out.
fn disk_cluster() -> Cluster {
    let mut spec = spec();
    (spec.durability, spec.timeouts.request_timeout_ms) = (Durability::Disk, 120_000);
    start(spec)
}

/// Each script runs `times` times on the key `hot`, from a connection of its own. Returns the replies of each connection.
fn run_on_hot_key(cluster: &Cluster, replicas: usize, scripts: &[&str], times: usize) -> Vec<Vec<String>> {
    let mut clients: Vec<_> = (0..scripts.len()).map(|n| connect(cluster, n % replicas)).collect();
    for (client, script) in clients.iter_mut().zip(scripts) {
        client.send(&request(&[b"EVAL", script.as_bytes(), b"1", b"hot"]).repeat(times));
    }
    clients.iter_mut().map(|client| (0..times).map(|_| client.reply()).collect()).collect()
}

/// Asserts that the replies are a permutation of `1..=n`, and ascend on each connection.
fn assert_each_increment_once(replies: &[Vec<String>]) {
    let mut all = Vec::new();
    for replies in replies {
        let numbers: Vec<usize> = replies.iter().map(|reply| reply[1..].parse().expect(reply)).collect();
        assert!(numbers.is_sorted(), "{numbers:?}");
        all.extend(numbers);
    }
    all.sort_unstable();
    assert_eq!(all, (1..=all.len()).collect::<Vec<_>>());
}

#[test]
fn scripts_on_hot_key_are_batched() {
    let cluster = start(with_long_timeouts(spec()));
    assert_each_increment_once(&run_on_hot_key(&cluster, 1, &[COUNT; 60], 20));
    let leader = cluster.statuses(TIMEOUT).unwrap().remove(0).unwrap();
    let writes = leader.replica.counters.requests_accepted;
    assert!((1..1200).contains(&writes), "{writes} writes; scripts that run alone take 2400");
}

#[test]
fn a_token_bucket_sees_time_advance_across_replicas() {
    const BUCKET: &str = "local time = redis.call('time')
        local now = time[1] * 1000 + time[2] / 1000
        local bucket = cjson.decode(redis.call('get', KEYS[1]) or '[0, 0]')
        assert(now >= bucket[2], 'time went backwards')
        redis.call('set', KEYS[1], cjson.encode({bucket[1] + 1, now}), 'px', 600000)
        return bucket[1] + 1";
    assert_each_increment_once(&run_on_hot_key(&disk_cluster(), 3, &[BUCKET; 60], 10));
}

#[test]
fn failing_or_slow_script_does_not_affect_its_batch() {
    let failing = [
        ("error('mine')", "mine"),
        ("return (", "compiling"),
        ("redis.call('set', KEYS[1], 'spoiled') return ('x'):rep(3e6)", "may return"),
        ("for _, key in ipairs({KEYS[1], 'b'}) do redis.call('set', key, ('x'):rep(6e5)) end", "may write"),
    ];
    let unusual = [
        "local n = redis.call('incr', KEYS[1]) for _ = 1, 2e5 do end return n",
        "local n = redis.call('incr', KEYS[1]) redis.call('incr', 'undeclared') return n",
        "local n = redis.call('incr', KEYS[1]) redis.call('select', 1) redis.call('flushdb') return n",
    ];
    let cluster = start(with_long_timeouts(spec()));
    let scripts = [&[COUNT; 17][..], &unusual, &failing.map(|(script, _)| script)].concat();
    let replies = run_on_hot_key(&cluster, 2, &scripts, 5);
    assert_each_increment_once(&replies[..20]);
    for (replies, (_, error)) in replies[20..].iter().zip(failing) {
        assert!(
            replies.iter().all(|reply| reply.starts_with("-ERR") && reply.contains(error)),
            "{replies:?}"
        );
    }
    let mut client = connect(&cluster, 2);
    assert_eq!(["hot", "undeclared", "b"].map(|key| client.call(&["GET", key])), ["100", "5", "(nil)"]);
}

#[test]
fn batched_scripts_execute_once_across_failover() {
    let mut cluster = disk_cluster();
    let mut clients: Vec<_> = (0..20).map(|n| connect(&cluster, 1 + n % 2)).collect();
    let requests = request(&[b"EVAL", COUNT.as_bytes(), b"1", b"hot"]).repeat(50);
    clients.iter_mut().for_each(|client| client.send(&requests));
    wait_for("the first scripts", || (connect(&cluster, 0).call(&["EXISTS", "hot"]) == ":1").then_some(()));
    cluster.kill(0).unwrap();
    let replies: Vec<_> =
        clients.iter_mut().map(|client| (0..50).map(|_| client.reply()).collect()).collect();
    assert_each_increment_once(&replies);
}

#[test]
fn a_loaded_script_runs_on_every_replica_until_it_is_flushed() {
    let mut cluster = disk_cluster();
    let long = format!("{COUNT} -- {}", "x".repeat(100_000));
    let hash = connect(&cluster, 1).call(&["SCRIPT", "LOAD", &long]);
    let run = ["EVALSHA", &hash.to_uppercase(), "1", "n"];
    assert_eq!(connect(&cluster, 2).call(&run), ":1");
    (0..3).for_each(|id| cluster.kill(id).unwrap());
    (0..3).for_each(|id| cluster.restart(id).unwrap());
    cluster.await_ready(TIMEOUT, &Default::default()).unwrap();

    let [mut a, mut b, mut c] = clients(&cluster);
    let exists =
        |client: &mut Redis| [client.call(&["SCRIPT", "EXISTS", &hash, "x"]), client.reply(), client.reply()];
    assert_eq!(
        [a.call(&["MULTI"]), a.call(&run), a.call(&["EXEC"]), a.reply()],
        ["+OK", "+QUEUED", "*1", ":2"]
    );
    assert_eq!(exists(&mut b), ["*2", ":1", ":0"]);
    assert_eq!([c.call(&["FLUSHALL"]), c.call(&run), c.call(&["SCRIPT", "FLUSH"])], ["+OK", ":1", "+OK"]);
    assert!(c.call(&run).starts_with("-NOSCRIPT"));
    assert_eq!(exists(&mut b), ["*2", ":0", ":0"]);
    wait_for("the cached copy to expire", || a.call(&run).starts_with("-NOSCRIPT").then_some(()));
}

#[test]
fn an_aborted_transaction_flushes_no_scripts() {
    let cluster = disk_cluster();
    let [mut client, mut other, _] = clients(&cluster);
    let hash = client.call(&["SCRIPT", "LOAD", "return 1"]);
    client.send(b"WATCH k\r\nSET k v\r\nMULTI\r\nSCRIPT FLUSH\r\nEXEC\r\n");
    assert_eq!([(); 5].map(|()| client.reply()), ["+OK", "+OK", "+OK", "+QUEUED", "*-1"]);
    assert_eq!(other.call(&["EVALSHA", &hash, "0"]), ":1");
}

#[test]
fn scripts_with_more_keys_than_can_be_reserved_stay_atomic() {
    let script = format!("for n = 1, 150 do redis.call('get', n) end {COUNT}");
    assert_each_increment_once(&run_on_hot_key(
        &start(with_long_timeouts(spec())),
        3,
        &[script.as_str(); 3],
        5,
    ));
}

fn fill(client: &mut Redis, prefix: &str, count: usize, value: &str) {
    let keys: Vec<_> = (0..count).map(|n| format!("{prefix}{n}")).collect();
    for keys in keys.chunks((100_000 / (prefix.len() + value.len() + 20)).max(1)) {
        let pairs = keys.iter().flat_map(|key| [key.as_str(), value]);
        assert_eq!(client.call(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()), "+OK");
    }
}

#[test]
fn a_script_deletes_by_pattern_while_unrelated_keys_are_added() {
    let cluster = start(with_long_timeouts(spec()));
    let [mut writer, mut client, _] = clients(&cluster);
    // This is more keys than Lua's `unpack` accepts in one call.
    fill(&mut client, "many:", 8500, "v");
    fill(&mut client, "cache:", 1000, "v");
    let stop = AtomicBool::new(false);
    let added = std::thread::scope(|scope| {
        let adding = scope.spawn(|| {
            let keys = (0..).take_while(|_| !stop.load(Ordering::Relaxed)).inspect(|_| common::throttle());
            keys.filter(|n| writer.call(&["SET", &format!("other:{n}"), "v"]) == "+OK").count()
        });
        let stop = StopOnDrop(&stop);
        assert_eq!(client.call(&["EVAL", DELETE, "0", "cache:*"]), ":1000");
        assert_eq!(client.call(&["EVAL", DELETE, "0", "*any:*"]), ":8500");
        drop(stop);
        adding.join().unwrap()
    });
    assert_eq!(client.call(&["DBSIZE"]), format!(":{added}"));
}

#[test]
fn oversized_bulk_delete_reports_exceeded_limit() {
    let cluster = start(with_long_timeouts(spec()));
    let mut client = connect(&cluster, 0);
    let one_by_one = "for _, key in ipairs(redis.call('keys', '*')) do redis.call('del', key) end";
    for (count, key_bytes, value_bytes, limit) in [
        (1090, 1000, 1, "bytes, including the names of deleted keys"),
        (150, 10_000, 1, "delete keys whose names take"),
        (250, 10_000, 1, "list, count or choose among"),
        (17, 1, 1 << 20, "read 16777216 bytes"),
    ] {
        fill(&mut client, &"k".repeat(key_bytes), count, &"v".repeat(value_bytes));
        let reply = client.call(&["EVAL", one_by_one, "0"]);
        assert!(reply.starts_with("-ERR limit exceeded") && reply.contains(limit), "{count} keys: {reply}");
        assert_eq!([client.call(&["DBSIZE"]), client.call(&["FLUSHALL"])], [&format!(":{count}"), "+OK"]);
    }
    let keys: Vec<_> = (0..32_769).map(|n| n.to_string()).collect();
    let args: Vec<_> =
        ["EVAL", one_by_one, "32769"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    assert!(client.call(&args).contains("read or delete 32768 keys"));
}

/// Half-closes the connection. The server sees a disconnect, but the test can still read the replies.
fn send_and_close(cluster: &Cluster, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.resp_address(1).unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(requests.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

#[test]
fn retries_stop_when_the_client_has_disconnected() {
    let mut cluster = disk_cluster();
    assert_eq!(connect(&cluster, 1).call(&["SET", "other", "v"]), "+OK");
    // Restarted without a quorum, this replica cannot lead, and so cannot log a request.
    (0..3).for_each(|id| cluster.kill(id).unwrap());
    cluster.restart(1).unwrap();
    wait_for("the listener", || TcpStream::connect(cluster.resp_address(1).unwrap()).ok());
    let mut connected_client = connect(&cluster, 1);
    connected_client.send(b"SET kept v\r\n");
    let requests = [
        "SET k old\r\n",
        "GET k\r\nSET k old\r\nGET k\r\nSET k old\r\n",
        "MULTI\r\nSET k old\r\nEXEC\r\n",
        "EVAL \"redis.call('set', KEYS[1], 'old')\" 1 k\r\n",
        "SETRANGE k 0 old\r\n",
    ];
    for mut stream in requests.map(|requests| send_and_close(&cluster, requests)) {
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        let last = replies.lines().last().unwrap();
        assert!(last.starts_with("-UNKNOWN") || last.starts_with("-TRYAGAIN"), "{replies}");
    }
    [0, 2].into_iter().for_each(|id| cluster.restart(id).unwrap());
    assert_eq!([connected_client.reply(), connected_client.call(&["GET", "k"])], ["+OK", "(nil)"]);
}

#[test]
fn scripts_work_after_restart_with_one_replica_down() {
    for first in [&["WATCH", "lock"][..], &["EVAL", "return redis.call('set', 'k', 1)", "0"]] {
        let mut cluster = disk_cluster();
        await_latest_version(&cluster);
        assert_eq!(connect(&cluster, 0).call(&["SET", "lock", "me", "NX"]), "+OK");
        (0..3).for_each(|id| cluster.kill(id).unwrap());
        (0..2).for_each(|id| cluster.restart(id).unwrap());
        wait_for("the listener", || TcpStream::connect(cluster.resp_address(1).unwrap()).ok());
        let mut client = connect(&cluster, 1);
        assert_eq!([client.call(first), client.call(&["EVAL", RELEASE, "1", "lock", "me"])], ["+OK", ":1"]);
    }
}

fn await_latest_version(cluster: &Cluster) {
    wait_for("protocol version 5", || {
        let status = common::run(&["client", "--config", cluster.config_path().to_str().unwrap(), "status"]);
        (common::stdout(&status).matches("protocol version 5").count() == 3).then_some(())
    });
}

#[test]
fn scripts_run_below_protocol_version_3_and_are_replicated_after_the_upgrade() {
    let mut cluster = disk_cluster();
    let config = cluster.config_path();
    assert_eq!(connect(&cluster, 0).call(&["SET", "k", "v"]), "+OK");
    for id in 0..3 {
        cluster.kill(id).unwrap();
        // Simulate a data directory of release 0.1.0 by removing the file that holds the protocol version.
        std::fs::remove_file(config.with_file_name(format!("replica-{id}")).join("past.json")).unwrap();
    }
    (0..3).for_each(|id| cluster.restart(id).unwrap());
    cluster.await_ready(TIMEOUT, &Default::default()).unwrap();
    let [_, mut client, mut other] = clients(&cluster);
    let hash = client.call(&["SCRIPT", "LOAD", RELEASE]);
    let release = ["EVALSHA", &hash, "1", "k", "v"];
    assert!(other.call(&release).starts_with("-NOSCRIPT"));
    wait_for("all members to be known", || (client.call(&release) == ":1").then_some(()));
    assert_each_increment_once(&run_on_hot_key(&cluster, 3, &[COUNT; 9], 1));
    assert_eq!(client.call(&["EVAL", DELETE, "0", "h*"]), ":1");

    assert!(common::run(&["member", "upgrade", "--config", config.to_str().unwrap()]).status.success());
    assert_eq!([client.call(&["SCRIPT", "LOAD", RELEASE]), other.call(&release)], [&hash, ":0"]);
}
