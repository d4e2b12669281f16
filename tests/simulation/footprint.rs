//! Tests that the store's memory estimate, on which its size limit relies, is close to its real usage.

use electrode_replica::StateMachine;
use electrode_store::KvStore;
use electrode_testkit::isolated;

/// The allocator of `paxos-demo`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn configure_like_a_replica() {
    electrode_server::process::configure_allocator();
    // With huge pages, resident memory would grow in steps of 2 MiB.
    rustix::thread::disable_transparent_huge_pages(true).unwrap();
}

/// Resident memory of this process.
fn resident() -> f64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse::<f64>().unwrap() * 1024.0
}

#[test]
fn size_estimate_matches_resident_memory() {
    if !isolated() {
        return;
    }
    configure_like_a_replica();
    // Keep all stores alive, so that none reuses another's freed memory. The first store is not measured: it
    // only uses up the pages that the allocator already has.
    let mut stores = vec![KvStore::default()];
    (0..100_000_u64).for_each(|key| stores[0].set(&key.to_le_bytes(), b"", None));
    for (pairs, value_bytes, expire) in [
        (50_000, 10, false),
        (100_000, 10, false),
        (300_000, 10, false),
        (700_000, 10, false),
        (200_000, 10, true),
        (100_000, 100, false),
        (50_000, 1000, false),
        (2000, 100_000, false),
        (200, 1 << 20, false),
    ] {
        if pairs > 200_000 && !electrode_testkit::is_release_tier() {
            continue;
        }
        let before = resident();
        let mut store = KvStore::default();
        for key in 0..pairs {
            let deadline_ms = expire.then_some(1000 + key);
            store.set(format!("key:{key:08}").as_bytes(), &vec![7; value_bytes], deadline_ms);
        }
        let (estimated, actual) = (store.stats().bytes.unwrap() as f64, resident() - before);
        let ratio = estimated / actual;
        println!("{pairs} pairs of {value_bytes} bytes: {estimated} estimated, {actual} used, {ratio:.2}");
        assert!(
            (0.75..1.25).contains(&ratio),
            "{pairs} pairs of {value_bytes} bytes: {estimated} estimated, {actual} used"
        );
        if value_bytes <= 100 && !expire {
            let overhead = actual / pairs as f64 - (12 + value_bytes) as f64;
            assert!(
                overhead <= 150.0,
                "{pairs} pairs of {value_bytes} bytes: {overhead} bytes of overhead each"
            );
        }
        stores.push(store);
    }
}

#[test]
fn memory_stays_bounded_while_values_grow() {
    const LIMIT_BYTES: u64 = 32 << 20;
    if !isolated() {
        return;
    }
    configure_like_a_replica();
    let (before, mut store, mut ops) = (resident(), KvStore::default(), 0_u64);
    let mut next_op = |store: &mut KvStore| {
        ops += 1;
        store.advance(ops / 100);
        ops
    };
    let mut value_bytes = 1000;
    while value_bytes < 20_000 {
        let mut keys = Vec::new();
        while store.memory_bytes() < LIMIT_BYTES {
            keys.push(next_op(&mut store).to_le_bytes());
            store.set(&keys[keys.len() - 1], &vec![7; value_bytes], None);
        }
        mimalloc::collect(true);
        let ratio = (resident() - before) / LIMIT_BYTES as f64;
        assert!(ratio < 2.0, "{ratio:.1} times the limit with values of {value_bytes} bytes");
        for key in keys.chunks(16).flat_map(|chunk| &chunk[1..]) {
            next_op(&mut store);
            store.remove(key);
        }
        while store.reclaim_ops(0) > 0 {
            next_op(&mut store);
        }
        value_bytes += value_bytes / 2;
    }
}
