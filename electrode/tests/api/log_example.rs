//! Runs the replicated log example with packet loss, and with leaders that crash and restart empty.

#[path = "../../examples/log/main.rs"]
mod log;

use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode_testkit::by_tier;

/// Checks that all logs are equal, and contain every acknowledged line once and in order.
fn check(fabric: Result<Fabric, FabricError>, seed: u64) -> String {
    let mut out = Vec::new();
    let outcome = log::run(fabric, seed, 0.1, &mut out);
    let text = String::from_utf8(out).unwrap();
    let outcome = outcome.unwrap_or_else(|e| panic!("seed {seed}: {e}\n{text}"));
    assert_eq!(outcome.logs.len(), 3, "{text}");
    assert!(outcome.acknowledged.len() > 300, "{text}");
    for log in &outcome.logs {
        let acknowledged: Vec<_> = log.iter().filter(|line| outcome.acknowledged.contains(line)).collect();
        assert!(acknowledged.iter().copied().eq(&outcome.acknowledged), "seed {seed}: lost lines\n{text}");
        assert_eq!(log, &outcome.logs[0], "seed {seed}: the logs differ\n{text}");
    }
    text
}

#[test]
fn nothing_acknowledged_is_lost_on_loopback() {
    for seed in 1..=by_tier(1, 5) {
        let text = check(Err(FabricError::Config("not wanted here".into())), seed);
        assert!(text.contains("backend udp"), "{text}");
    }
}

#[test]
fn nothing_acknowledged_is_lost_on_virtual_hosts() {
    electrode_testkit::require_root!();
    let fabric = Fabric::new(FabricConfig { hosts: 3, ..FabricConfig::default() }).unwrap();
    // The example drops only its own packets. Link faults also affect the endpoints' acks.
    #[cfg(feature = "ebpf")]
    let _faults = {
        use electrode::fabric::LinkFaults;
        let faults = fabric.faults().unwrap();
        faults.set_all(&LinkFaults { loss: 0.05, delay: 0.05, ..LinkFaults::default() }).unwrap();
        (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
        faults
    };
    let text = check(Ok(fabric), 1);
    if cfg!(feature = "ebpf") {
        assert!(text.contains("backend ebpf"), "{text}");
    }
}
