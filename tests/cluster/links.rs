//! Tests of the `bench`, `rejoin` and `cluster` commands with emulated link delay, loss and rate limits.

use serde_json::Value;

use crate::harness::*;

fn report(line: &str) -> (Value, String) {
    let (json, output) = json_report(&mut cli(line));
    (json, stdout(&output))
}

#[test]
fn bench_replicates_large_values_over_a_slow_link() {
    require_root!();
    let backend = if cfg!(feature = "ebpf") { "ebpf" } else { "udp" };
    let (json, text) = report(&format!(
        "bench --replicas 3 --backends {backend} --clients 2 --batch auto --reads 0 --payload-bytes 40000 \
         --rtt-ms 20 --seconds 1 --repeat 1"
    ));
    assert!(json["runs"][0]["latency_us"]["p50"].as_f64().unwrap() >= 20_000.0, "{json}");
    // `sent_per_needed` is 1 if each value is sent once to each follower. At least one of the two followers received each value.
    assert!(json["traffic"][0]["sent_per_needed"].as_f64().unwrap() > 0.5, "{json}");
    assert!(text.contains("MB/s") && text.contains("20 ms round trip"), "{text}");
}

#[test]
fn rejoin_respects_link_rate_limit() {
    require_root!();
    let (json, text) = report(
        "rejoin --durability disk --wipe --idle --state-mb 1 --clients 1 --link-mbit 40 --seconds 0.1 --repeat 1",
    );
    assert!(json["traffic"][0]["mb_per_second"].as_f64().unwrap() <= 5.0, "{json}");
    assert!(json["traffic"][0]["sent_per_needed"].as_f64().unwrap() >= 1.0, "{json}");
    assert!(text.contains("Raw disk"), "{text}");
}

/// An overloaded or emulated machine delays status replies as this link does.
#[test]
#[cfg(feature = "ebpf")]
fn group_with_slow_status_replies_becomes_ready() {
    const REPLICAS: usize = 3;
    require_root!();
    let mut cluster = start(virtual_hosts(REPLICAS, BackendChoice::Udp));
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let delay = std::time::Duration::from_millis(300);
    faults.set_delay(delay..=delay);
    // The last host runs the clients.
    faults.set(0, REPLICAS, &electrode::fabric::LinkFaults { delay: 1.0, ..Default::default() }).unwrap();
    await_ready(&mut cluster);
    assert!(faults.counts().unwrap().released > 0);
}

#[test]
fn bad_options_are_usage_errors() {
    for (line, expected) in [
        ("bench --rtt-ms -1", "from 0 to 250"),
        ("bench --loss-percent nan", "from 0 to 50"),
        ("cluster --link-mbit 0", "from 0.1 to"),
        ("cluster --queue-kb 100", "--link-mbit"),
        ("cluster --rolling-restart --data-dir d --rtt-ms 1", "cannot be used with"),
        ("rejoin --payload-bytes 1048577", "1048576"),
        ("rejoin --program /", "not an executable file"),
    ] {
        assert_exit(&cli(line).output().unwrap(), 2, expected);
    }
}
