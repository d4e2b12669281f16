//! Imitates the rules by which go-redis and StackExchange.Redis retry and cache, and tests when the server closes a connection.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::harness::*;

/// The prefixes after which go-redis sends a request again (`shouldRetry`).
const RETRIED: [&str; 6] =
    ["-TRYAGAIN ", "-MASTERDOWN ", "-LOADING ", "-READONLY ", "-CLUSTERDOWN ", "-NOREPLICAS "];

/// Runs a pipeline as go-redis does. It sends all of it up to four times, if the connection breaks or the first reply is in [`RETRIED`].
fn go_redis_pipeline(address: SocketAddr, commands: &[&[&str]]) -> Vec<String> {
    let encode = |command: &&[&str]| request(&command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
    let mut replies = Vec::new();
    for _ in 0..4 {
        let mut redis = Redis::connect(address);
        redis.send(&commands.iter().flat_map(encode).collect::<Vec<_>>());
        replies = commands.iter().map(|_| redis.reply()).collect();
        if !replies.contains(&String::new()) && !RETRIED.iter().any(|prefix| replies[0].starts_with(prefix)) {
            break;
        }
    }
    replies
}

fn start_group() -> LoopbackGroup {
    let mut group = LoopbackGroup::new(3, |config| config.durability = Durability::Disk);
    (0..3).for_each(|id| group.start(id));
    group.await_success("client status --wait safe");
    group
}

#[test]
fn retriable_error_does_not_repeat_the_rest_of_a_pipeline() {
    let group = start_group();
    // This stands for a script that keeps losing on a hot key.
    let conflict: &[&str] = &["EVAL", "return redis.error_reply('TRYAGAIN too many conflicts')", "0"];
    wait_until("scripts", || {
        go_redis_pipeline(group.resp(1), &[conflict]) == ["-TRYAGAIN too many conflicts"]
    });
    assert_eq!(go_redis_pipeline(group.resp(1), &[conflict, &["INCR", "n"]]), ["-TRYAGAIN", ":1"]);
    assert_eq!(
        go_redis_pipeline(group.resp(1), &[&["INCR", "n"], conflict]),
        [":2", "-TRYAGAIN too many conflicts"]
    );
}

#[test]
fn isolated_replica_answers_every_request_and_closes_all_but_read_only_connections() {
    let mut group = start_group();
    let [mut idle, mut writer, mut reader] = [0; 3].map(|id| Redis::connect(group.resp(id)));
    assert_eq!([writer.call(&["SET", "k", "v"]), reader.call(&["READONLY"])], ["+OK", "+OK"]);
    wait_until("the value", || reader.call(&["GET", "k"]) == "v");
    let mut watcher = Redis::connect(group.resp(0));
    wait_until("WATCH", || watcher.call(&["WATCH", "k"]) == "+OK");
    (group.running[1], group.running[2]) = (None, None);

    // The pipeline is longer than the connection's input buffer.
    writer.send(&request(&[b"INCR", b"n"]).repeat(5000));
    let replies: Vec<_> = (0..5000).map(|_| writer.reply()).collect();
    let unknown = replies.iter().take_while(|reply| reply.starts_with("-UNKNOWN ")).count();
    assert!(replies[unknown..].iter().all(|reply| reply.starts_with("-TRYAGAIN")), "{:?}", replies.last());
    assert!(writer.is_closed());
    assert_eq!(idle.reply(), "", "the connection is closed");
    assert_eq!(reader.call(&["GET", "k"]), "v");
    // After a silent reconnect, this client's EXEC would not check the key.
    assert_eq!(watcher.call(&["MULTI"]), "+OK");
    assert!(watcher.call(&["EXEC"]).starts_with("-TRYAGAIN ") && watcher.is_closed());

    // Health checks fail. StackExchange.Redis would remember the role `slave` or `replica` for a minute.
    let replies = go_redis_pipeline(group.resp(0), &[&["PING"], &["INFO", "replication"]]);
    assert_eq!(replies, ["-MASTERDOWN", "# Replication\r\nrole:unavailable\r\nmaster_link_status:down\r\n"]);
    assert!(Redis::connect(group.resp(0)).call(&["PING"]).starts_with("-MASTERDOWN this replica"));
    let (mut stream, mut hello) = (TcpStream::connect(group.resp(0)).unwrap(), String::new());
    stream.write_all(b"HELLO\r\nQUIT\r\n").and_then(|()| stream.read_to_string(&mut hello)).unwrap();
    assert!(hello.contains("role\r\n$6\r\nmaster"), "{hello}");

    group.start_with(1, "");
    wait_until("the group", || Redis::connect(group.resp(0)).call(&["SET", "k", "w"]) == "+OK");
    let applied = Redis::connect(group.resp(0)).call(&["INCRBY", "n", "0"]);
    assert!(applied[1..].parse::<usize>().unwrap() <= unknown, "{applied} of {unknown}");
    wait_until("the new value", || reader.call(&["GET", "k"]) == "w");
}

#[test]
fn planned_stop_answers_the_whole_pipeline() {
    let mut group = start_group();
    let (increment, wait) = (request(&[b"INCR", b"n"]), request(&[b"WAIT", b"5", b"0"]));
    // One pipeline is split in the middle of a request. The other is split between two, as redis-py does after 6,000 bytes.
    let mut clients = [5, 0].map(|split| {
        let mut redis = Redis::connect(group.resp(2));
        redis.send(&[&increment.repeat(50), &wait, &increment[..split]].concat());
        assert!((0..50).all(|_| redis.reply().starts_with(':')));
        // The rest stays in the socket, because the WAIT blocks until the replica stops.
        redis.send(&increment.repeat(1000)[split..]);
        redis
    });
    signal(group.pid(2), libc::SIGTERM);
    for redis in &mut clients {
        assert!(redis.reply().starts_with("-UNBLOCKED "));
        assert!((0..1000).all(|_| redis.reply().starts_with("-TRYAGAIN ")) && redis.is_closed());
    }
    assert_eq!(group.running[2].take().unwrap().exit_code(), Some(0));
    assert_eq!(Redis::connect(group.resp(0)).call(&["GET", "n"]), "100");
}
