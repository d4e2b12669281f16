//! The procedures of docs/migrating.md, while a Redis client keeps writing.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::*;

const REDIS: &str = "127.0.0.1:7000";
const START: &str = "paxos-demo replica --config cluster.toml --id 0 --data-dir /var/lib/electrode";

fn start_without_keys(durability: &str) -> Hosts {
    let mut hosts = Hosts::new(HOSTS);
    let members =
        (0..HOSTS).map(|id| format!("[[replicas]]\nindex = {id}\naddress = '10.76.0.{}:7100'\n", id + 1));
    let config =
        format!("group = 1\ndurability = '{durability}'\nprotected = false\n{}", members.collect::<String>());
    for host in 0..HOSTS {
        std::fs::write(hosts.dir(host).join("cluster.toml"), &config).unwrap();
        hosts.run_script(host, &format!("{START} --resp {REDIS} --bootstrap"));
    }
    hosts.await_group();
    hosts
}

/// Sends one write, and returns whether it was acknowledged.
fn try_write(key: usize, passwords: &Path) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(REDIS)?;
    // A replica without passwords accepts any that comes with the user's name.
    let password = std::fs::read_to_string(passwords).unwrap_or_default();
    stream.write_all(&request(&[b"AUTH", b"default", password.trim_end().as_bytes()]))?;
    stream.write_all(&request(&[b"SET", key.to_string().as_bytes(), b"value"]))?;
    Ok(BufReader::new(stream).lines().nth(1).transpose()?.is_some_and(|reply| reply == "+OK"))
}

/// Runs `procedure` while a client of the first host writes. Then restarts the whole group, and checks that it has every
/// acknowledged write and that it ignores clients without a key.
fn assert_protects_without_loss(mut hosts: Hosts, procedure: impl FnOnce(&mut Hosts)) {
    let netns = NetNs::open(&hosts.fabric.host(0).netns().path()).unwrap();
    let passwords = hosts.dir(0).join("passwords");
    let (acknowledged, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let await_writes = || {
        let before = acknowledged.load(Ordering::SeqCst);
        wait_until("writes", || acknowledged.load(Ordering::SeqCst) > before + 10);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            netns.enter_current_thread().unwrap();
            while !stop.load(Ordering::SeqCst) {
                if try_write(acknowledged.load(Ordering::SeqCst), &passwords)
                    .is_ok_and(|is_acknowledged| is_acknowledged)
                {
                    acknowledged.fetch_add(1, Ordering::SeqCst);
                }
                throttle();
            }
        });
        let _stop = StopOnDrop(&stop);
        await_writes();
        procedure(&mut hosts);
        await_writes();
    });

    (0..HOSTS).for_each(|host| drop(hosts.run(host, "paxos-demo stop --id 0 --force")));
    (0..HOSTS).for_each(|host| drop(hosts.run_script(host, &format!("{START} --resp {REDIS}"))));
    hosts.await_group();
    let mut redis = netns.run(|| Redis::connect(REDIS.parse().unwrap())).unwrap();
    assert!(redis.call(&["DBSIZE"]).starts_with("-NOAUTH"));
    assert_eq!(redis.call(&["AUTH", std::fs::read_to_string(passwords).unwrap().trim_end()]), "+OK");
    for key in 0..acknowledged.into_inner() {
        assert_eq!(redis.call(&["EXISTS", &key.to_string()]), ":1", "write {key}");
    }

    let config = std::fs::read_to_string(hosts.dir(0).join("cluster.toml")).unwrap();
    let keyless = config.replace("protected = true\n", "").replace("client_key_file", "protected = false #")
        + "[timeouts]\nrequest_timeout_ms = 300\n";
    std::fs::write(hosts.dir(0).join("stranger.toml"), keyless).unwrap();
    let output = hosts.command(0, "paxos-demo client --config stranger.toml get 0").output().unwrap();
    assert!(!output.status.success() && stderr(&output).contains("used no client key"), "{output:?}");
    assert!(!stdout(&output).contains("value"), "{output:?}");
}

fn turn_on_keys(hosts: &mut Hosts) {
    let page = page("migrating.md");
    let [create, stop, start] = &blocks(&page, "Turn on keys", "sh")[..] else {
        panic!("expected three blocks")
    };
    hosts.run_script(0, create);
    (0..HOSTS).for_each(|host| drop(hosts.run_script(host, stop)));
    for host in 0..HOSTS {
        let file = hosts.dir(host).join("cluster.toml");
        let config = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, config.replace("protected = false\n", &block(&page, "Turn on keys", "toml")))
            .unwrap();
        hosts.run_script(host, start);
    }
}

#[test]
fn disk_group_turns_on_keys() {
    require_root!();
    assert_protects_without_loss(start_without_keys("disk"), turn_on_keys);
}

#[test]
fn memory_group_moves_to_disk() {
    require_root!();
    let steps = blocks(&page("migrating.md"), "Change the durability", "sh");
    let [create, first_stop, last_stop, save, start] = &steps[..] else { panic!("expected five blocks") };
    assert_protects_without_loss(start_without_keys("memory"), |hosts| {
        hosts.run_script(0, create);
        hosts.run_script(1, first_stop);
        hosts.run_script(2, last_stop);
        hosts.run_script(0, save);
        for host in 0..HOSTS {
            hosts.await_exit(host);
            hosts.run_script(host, start);
        }
        hosts.await_group();
    });
}
