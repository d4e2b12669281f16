//! A graceful stop sends every reply that is ready.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::common::{signal, wait_for};
use super::*;

/// Longer than a connection lingers after its last reply, and well within the time limit of a stop.
const READER_PAUSE: Duration = Duration::from_secs(3);

/// Connects to replica 1 with a socket that holds only a few replies.
fn connect_with_small_window(cluster: &Cluster) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect(&cluster.resp_address(1).unwrap().into()).unwrap();
    socket.into()
}

fn count(observer: &mut Redis) -> usize {
    observer.call(&["GET", "count"]).parse().unwrap_or(0)
}

/// Sends `pipeline` to replica 1, and stops that replica once `count` has reached `count_min`. The client pauses, sends
/// one more request, and reads until the connection ends. It must get a reply for every INCR that was applied.
fn assert_all_increments_are_reported(pipeline: &[u8], count_min: usize, pause: Duration) {
    let mut cluster = start(common::with_long_timeouts(spec()));
    let mut observer = connect(&cluster, 0);
    assert_eq!(observer.call(&["SET", "filler", &"x".repeat(1000)]), "+OK");
    let mut stream = connect_with_small_window(&cluster);
    stream.write_all(pipeline).unwrap();
    wait_for("the increments", || (count(&mut observer) >= count_min).then_some(()));

    signal(cluster.pid(1).unwrap(), libc::SIGTERM);
    std::thread::sleep(pause);
    // A closed socket responds to this with a reset, and discards the replies that it still holds.
    _ = stream.write_all(b"PING\r\n");
    let lines: Vec<_> = BufReader::new(stream).lines().map_while(Result::ok).collect();
    let [confirmed, unknown] =
        [":", "-UNKNOWN"].map(|start| lines.iter().filter(|line| line.starts_with(start)).count());
    wait_for("the exit", || cluster.has_ended(1).then_some(()));
    let applied = count(&mut observer);
    assert!(
        (confirmed..=confirmed + unknown).contains(&applied),
        "{applied} applied, {confirmed} + {unknown} reported"
    );
}

#[test]
fn reply_before_a_slow_script_is_sent() {
    // The script runs into its time limit.
    let script = b"local text = ('a'):rep(2^20) while true do text:reverse() end";
    let pipeline = [request(&[b"INCR", b"count"]), request(&[b"EVAL", script, b"0"])].concat();
    assert_all_increments_are_reported(&pipeline, 1, Duration::ZERO);
}

#[test]
fn client_that_reads_late_gets_its_replies() {
    // With fewer requests, the last replies are in the socket's send buffer. With more, the connection still holds them.
    std::thread::scope(|scope| {
        for (pairs, count_min) in [(30, 30), (500, 50)] {
            let pipeline = b"GET filler\r\nINCR count\r\n".repeat(pairs);
            scope.spawn(move || assert_all_increments_are_reported(&pipeline, count_min, READER_PAUSE));
        }
    });
}

#[test]
fn client_that_never_reads_does_not_prevent_the_stop() {
    let mut cluster = cluster();
    let (mut observer, mut client) = (connect(&cluster, 0), connect_with_small_window(&cluster));
    assert_eq!(observer.call(&["SET", "filler", &"x".repeat(1000)]), "+OK");
    client.write_all(&b"INCR count\r\nGET filler\r\n".repeat(30)).unwrap();
    wait_for("more replies than the client's socket holds", || (count(&mut observer) == 30).then_some(()));
    signal(cluster.pid(1).unwrap(), libc::SIGTERM);
    wait_for("the exit", || cluster.has_ended(1).then_some(()));
}

#[test]
fn clients_that_reconnect_do_not_delay_the_stop() {
    let mut cluster = start(common::with_long_timeouts(spec()));
    let (address, mut clients) = (cluster.resp_address(1).unwrap(), vec![connect(&cluster, 1)]);
    assert_eq!(clients[0].call(&["SET", "key", "value"]), "+OK");
    // A closing connection lingers until its client closes too, so these keep the stop going for a moment.
    let mut streams = vec![TcpStream::connect(address).unwrap()];
    streams[0].write_all(b"GET key\r\nGET unfinished").unwrap();
    BufReader::new(&streams[0]).read_line(&mut String::new()).unwrap();
    signal(cluster.pid(1).unwrap(), libc::SIGTERM);
    wait_for("the exit", || {
        streams.extend(TcpStream::connect(address));
        std::thread::sleep(Duration::from_millis(50));
        cluster.has_ended(1).then_some(())
    });
    let log = cluster.log_tail(1).unwrap();
    assert!(!log.contains("has not read its replies"), "{log}");
}
