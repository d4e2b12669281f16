//! Each request or transaction executes completely or not at all, independently of the rest of its pipeline.

use super::{Redis, clients, cluster, common, request};
use electrode_server::redis::wire::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX};

/// The connection must stay open, because closing it would make the client resend requests that were already executed.
#[test]
fn oversized_request_does_not_affect_pipeline() {
    let cluster = cluster();
    let [mut client, ..] = clients(&cluster);
    let long = vec![b'x'; 4 * ARGUMENT_BYTES_MAX];
    let keys = vec![&b"k"[..]; ARGUMENTS_MAX + 100];
    for (n, excessive) in
        (1..).zip([&[&b"SET"[..], b"big", &long][..], &[&[&b"DEL"[..]], &keys[..]].concat()])
    {
        client.send(&[request(&[b"INCR", b"c"]), request(excessive), request(&[b"GET", b"c"])].concat());
        assert_eq!(client.reply(), format!(":{n}"));
        let refused = client.reply();
        assert!(refused.starts_with("-ERR request too large") && refused.contains("1048576"), "{refused}");
        assert_eq!(client.reply(), n.to_string());
    }
    assert_eq!(client.call(&["EXISTS", "big"]), ":0");
}

#[test]
fn a_transaction_is_one_op() {
    let cluster = cluster();
    let [mut client, mut other, _] = clients(&cluster);
    // Count accepted writes instead of log entries, because linearizable reads can add no-op entries.
    let ops =
        || cluster.statuses(common::TIMEOUT).unwrap()[0].as_ref().unwrap().replica.counters.requests_accepted;
    assert_eq!(client.call(&["SET", "a", "1"]), "+OK");
    let before = ops();
    client.send(b"MULTI\r\nINCR a\r\nPING\r\nGET a\r\nEXPIRE a 100\r\nEXEC\r\n");
    let replies: Vec<String> = (0..10).map(|_| client.reply()).collect();
    let queued = "+QUEUED";
    assert_eq!(replies, ["+OK", queued, queued, queued, queued, "*4", ":2", "+PONG", "2", ":1"]);
    assert_eq!(ops(), before + 1);

    // Queued commands have no effect before EXEC or after DISCARD.
    assert_eq!(client.call(&["MULTI"]), "+OK");
    assert_eq!(client.call(&["INCR", "a"]), queued);
    assert_eq!(other.call(&["GET", "a"]), "2");
    assert_eq!(client.call(&["DISCARD"]), "+OK");
    assert_eq!(client.call(&["GET", "a"]), "2");

    client.send(
        b"MULTI\r\nSET a 9\r\nNOSUCH\r\nEXEC\r\nGET a\r\nEXEC\r\nWATCH a\r\nMULTI\r\nMULTI\r\nEXEC\r\n",
    );
    let replies: Vec<String> = (0..10).map(|_| client.reply()).collect();
    let prefixes =
        ["+OK", queued, "-ERR unknown command", "-EXECABORT", "2", "-ERR EXEC without MULTI", "+OK", "+OK"];
    for (reply, prefix) in replies.iter().zip(prefixes) {
        assert!(reply.starts_with(prefix), "{replies:?}");
    }
    assert_eq!(replies[8..], ["-ERR MULTI calls can not be nested", "*0"]);

    for invalid in [&["INCRBY", "a", "x"][..], &["GET"], &["GETDEL"], &["WATCH"], &["HSET", "a", "b", "c"]] {
        assert_eq!([client.call(&["MULTI"]), client.call(&["SET", "a", "9"])], ["+OK", queued]);
        assert!(client.call(invalid).starts_with("-ERR"), "{invalid:?}");
        assert!(client.call(&["EXEC"]).starts_with("-EXECABORT"), "{invalid:?}");
    }
    assert_eq!([client.call(&["MULTI"]), client.call(&["SET", "a", "9"])], ["+OK", queued]);
    assert!(client.call(&["EXEC", "now"]).starts_with("-EXECABORT"));
    assert_eq!([client.call(&["GET", "a"]), other.call(&["GET", "a"])], ["2", "2"]);
}

/// A web page can make a browser send such a request to any local port.
#[test]
fn http_request_closes_connection() {
    let cluster = cluster();
    let address = cluster.resp_address(0).unwrap();
    for method in ["POST", "GET"] {
        let mut page = Redis::connect(address);
        page.send(format!("{method} / HTTP/1.1\r\nHost: here\r\n\r\nSET pwned 1\r\n").as_bytes());
        common::wait_for("the connection to close", || page.is_closed().then_some(()));
    }
    assert_eq!(Redis::connect(address).call(&["GET", "pwned"]), "(nil)");
    let mut client = Redis::connect(address);
    // AUTH behaves like a Redis server without a password.
    assert_eq!(client.call(&["AUTH", "default", "any"]), "+OK");
    assert!(client.call(&["AUTH", "somebody", "s3cret"]).starts_with("-WRONGPASS"));
    assert_eq!(client.call(&["HELLO", "3", "AUTH", "default", "x", "SETNAME", "me"]), "%7");
}

#[test]
fn a_transaction_with_more_scans_than_one_op_allows_still_runs() {
    let cluster = common::start(common::with_long_timeouts(super::spec()));
    let [mut client, ..] = clients(&cluster);
    assert_eq!([client.call(&["MULTI"]), client.call(&["SET", "ab", "1"])], ["+OK", "+QUEUED"]);
    for _ in 0..5 {
        assert_eq!(client.call(&["SCAN", "0", "MATCH", "*[bc]"]), "+QUEUED");
    }
    assert_eq!([client.call(&["EXEC"]), client.reply()], ["*6", "+OK"]);
    for _ in 0..5 {
        assert_eq!([(); 4].map(|()| client.reply()), ["*2", "0", "*1", "ab"]);
    }
}
