//! Tests of SELECT, SCAN and KEYS.

use std::collections::BTreeSet;

use super::{Redis, clients, cluster};

/// Reads the items of an array whose header line has been read.
fn items(client: &mut Redis, header: &str) -> Vec<String> {
    let count: usize = header.strip_prefix('*').unwrap_or_else(|| panic!("{header}")).parse().unwrap();
    (0..count).map(|_| client.reply()).collect()
}

fn call_array(client: &mut Redis, args: &[&str]) -> Vec<String> {
    let header = client.call(args);
    items(client, &header)
}

#[test]
fn scan_continues_on_any_replica_and_returns_every_key() {
    let cluster = cluster();
    let mut clients = clients(&cluster);
    let names: BTreeSet<String> = (0..500).map(|n| format!("user:{n}")).collect();
    let pairs: Vec<&str> = names.iter().flat_map(|name| [name.as_str(), "v"]).collect();
    assert_eq!(clients[0].call(&[&["MSET", "other", "v"], &pairs[..]].concat()), "+OK");
    let (mut seen, mut cursor, mut steps) = (Vec::new(), "0".to_owned(), 0);
    loop {
        // Switch replicas and change other keys between steps.
        let client = &mut clients[steps % 3];
        let (added, removed) = (format!("new:{steps}"), format!("new:{}", steps / 2));
        assert_eq!(client.call(&["SET", &added, "v"]), "+OK");
        client.call(&["DEL", &removed]);
        assert_eq!(client.call(&["SCAN", &cursor, "MATCH", "user:*", "COUNT", "50"]), "*2");
        cursor = client.reply();
        let header = client.reply();
        seen.extend(items(client, &header));
        steps += 1;
        if cursor == "0" {
            break;
        }
    }
    assert!((5..100).contains(&steps), "{steps}");
    assert_eq!(seen.len(), names.len());
    assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), names);
    let keys = call_array(&mut clients[1], &["KEYS", "user:[0-9]"]);
    assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), (0..10).map(|n| format!("user:{n}")).collect());
    assert_eq!(clients[1].call(&["KEYS", ""]), "*0");
    let random: BTreeSet<String> = (0..20).map(|_| clients[2].call(&["RANDOMKEY"])).collect();
    assert!(random.len() > 1 && random.iter().all(|key| clients[1].call(&["EXISTS", key]) == ":1"));
}

#[test]
fn databases_are_isolated() {
    let cluster = cluster();
    let [mut db0, mut db1, mut db2] = clients(&cluster);
    assert_eq!(db1.call(&["SELECT", "1"]), "+OK");
    assert_eq!(db2.call(&["SELECT", "2"]), "+OK");
    for (client, value) in [(&mut db0, "0"), (&mut db1, "1"), (&mut db2, "2")] {
        assert_eq!(client.call(&["MSET", "k", value, "n", value]), "+OK");
        assert_eq!(client.call(&["PEXPIRE", "n", "1000000"]), ":1");
    }
    for (client, value) in [(&mut db0, "0"), (&mut db1, "1"), (&mut db2, "2")] {
        assert_eq!(client.call(&["GET", "k"]), value);
        assert_eq!(call_array(client, &["MGET", "n", "k"]), [value, value]);
        assert_eq!(client.call(&["DBSIZE"]), ":2");
        assert_eq!(
            call_array(client, &["KEYS", "*"]).into_iter().collect::<BTreeSet<_>>(),
            ["k", "n"].map(String::from).into()
        );
        assert_eq!(client.call(&["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]), value);
        assert_eq!(client.call(&["GETDEL", "k"]), value);
        assert_eq!(client.call(&["SET", "k", value]), "+OK");
    }
    let info = db0.call(&["INFO", "keyspace"]);
    for database in 0..3 {
        assert!(info.contains(&format!("db{database}:keys=2,expires=1,")), "{info}");
    }

    // DBSIZE works in a transaction that also writes.
    db2.send(b"MULTI\r\nSET k 2\r\nDBSIZE\r\nDBSIZE\r\nDBSIZE\r\nDBSIZE\r\nEXEC\r\n");
    let replies: Vec<String> = (0..12).map(|_| db2.reply()).collect();
    assert_eq!(replies[6..], ["*5", "+OK", ":2", ":2", ":2", ":2"].map(String::from));

    // A queued command uses the database selected before it. DISCARD undoes a queued SELECT.
    db1.send(b"MULTI\r\nSET q 1\r\nSELECT 2\r\nGET k\r\nEXEC\r\nGET k\r\nMULTI\r\nSELECT 0\r\nDISCARD\r\nGET k\r\nSELECT 1\r\n");
    let replies: Vec<String> = (0..14).map(|_| db1.reply()).collect();
    assert_eq!(replies[5..], ["+OK", "+OK", "2", "2", "+OK", "+QUEUED", "+OK", "2", "+OK"].map(String::from));
    assert_eq!(db1.call(&["GET", "q"]), "1");

    assert_eq!(db1.call(&["COPY", "q", "copied", "DB", "0"]), ":1");
    assert_eq!(db1.call(&["COPY", "q", "copied", "DB", "0"]), ":0", "the destination exists");
    assert_eq!(db1.call(&["EXISTS", "copied"]), ":0");
    assert_eq!(db0.call(&["GET", "copied"]), "1");
    let elsewhere = "redis.call('select', 2) return redis.call('get', 'k')";
    assert_eq!(db0.call(&["EVAL", elsewhere, "0"]), "2");
    assert_eq!(db0.call(&["GET", "k"]), "0", "a script's SELECT does not affect its connection");

    // A flush invalidates only watched keys that existed.
    assert_eq!(db0.call(&["WATCH", "k"]), "+OK");
    assert_eq!(db2.call(&["WATCH", "none"]), "+OK");
    assert_eq!(db2.call(&["FLUSHDB"]), "+OK");
    for (client, size) in [(&mut db0, ":3"), (&mut db1, ":3"), (&mut db2, ":0")] {
        assert_eq!(client.call(&["DBSIZE"]), size);
    }
    for client in [&mut db0, &mut db2] {
        client.send(b"MULTI\r\nEXISTS k\r\nEXEC\r\n");
        assert_eq!([client.reply(), client.reply(), client.reply()], ["+OK", "+QUEUED", "*1"]);
        client.reply();
    }
    assert_eq!(db0.call(&["WATCH", "k"]), "+OK");
    assert_eq!(db1.call(&["FLUSHALL", "ASYNC"]), "+OK");
    db0.send(b"MULTI\r\nSET k v\r\nEXEC\r\nDBSIZE\r\nRANDOMKEY\r\n");
    let replies: Vec<String> = (0..5).map(|_| db0.reply()).collect();
    assert_eq!(replies, ["+OK", "+QUEUED", "*-1", ":0", "(nil)"]);
}
