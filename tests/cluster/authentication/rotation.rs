//! Key rotation under load.

use electrode_replica::internal::config::edit::Step;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use super::support::*;
use crate::harness::*;

/// Responses to wait for between the reloads of two replicas.
const RESPONSES_PER_STEP: u64 = 300;

/// With the documented order of steps, no request fails, no datagram is dropped and the view does not change.
fn rotation_is_seamless(backend: BackendChoice) {
    let mut cluster = start(with_long_timeouts(spec(backend)));
    let writers = Writers::start(&cluster);
    // Rotate twice, so that both key slots are freed and filled.
    for (new, old) in [(2, 1), (3, 2)] {
        for step in [Step::Add, Step::Send(new), Step::Drop(old)] {
            let ids = edit_keys(&cluster, step);
            for id in 0..REPLICAS {
                reload_keys(&cluster, id, &ids);
                writers.wait_for_responses(RESPONSES_PER_STEP);
            }
        }
    }
    let outcome = writers.finish();
    await_agreement(&mut cluster);
    for status in statuses(&cluster) {
        let counts = counts(&status);
        // Counters of datagrams dropped for a wrong authentication tag, key ID or recipient.
        for name in ["drop_tag", "drop_key", "drop_target"] {
            assert_eq!(counts.get(name), None, "{name} at replica {}: {counts:?}", status.replica.id);
        }
        let replica = &status.replica;
        assert_eq!((replica.view.0, replica.counters.view_changes), (0, 0), "{replica:?}");
        assert_eq!(status.node.keys.unwrap().accepts, [3]);
    }
    wait_for_log(&cluster, 0, "keys: accepts 2 and 3, sends with 3");
    assert!(outcome.checked > 18 * RESPONSES_PER_STEP);
}

/// Followers drop and count the datagrams of a leader that uses a key they lack, until they reload the key file.
fn unknown_key_is_dropped_until_reload(backend: BackendChoice) {
    let mut cluster = start(with_long_timeouts(spec(backend)));
    let mut client = cluster.client().unwrap();
    client.put(b"before", b"1").unwrap();
    edit_keys(&cluster, Step::Add);
    let ids = edit_keys(&cluster, Step::Send(2));
    reload_keys(&cluster, 0, &ids);
    wait_until("dropped datagrams", || total(&statuses(&cluster)[1..], "drop_key") > 0);
    (1..REPLICAS).for_each(|id| reload_keys(&cluster, id, &ids));
    client.put(b"after", b"2").unwrap();
    await_agreement(&mut cluster);
    assert_eq!(client.get(b"before").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(client.get(b"after").unwrap().as_deref(), Some(&b"2"[..]));
}

/// The replicas keep their keys, and log the reason without the secret.
fn invalid_key_file_is_ignored(backend: BackendChoice) {
    let mut cluster = start(with_long_timeouts(spec(backend)));
    let path = cluster.key_file().unwrap();
    let good = std::fs::read_to_string(&path).unwrap();
    let secret = good.split('"').nth(1).unwrap().to_owned();
    let writers = Writers::start(&cluster);
    let before = statuses(&cluster)[0].node.keys.clone();
    for (text, mode, expected) in [
        (good.replace("send = 1", "send = 7"), 0o600, "line 3: send = 7: the file has key 1"),
        (good.replace(&secret, &secret[..30]), 0o600, "must be 32 hex digits"),
        (good.clone(), 0o644, "chmod 600"),
    ] {
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        for id in 0..REPLICAS {
            signal(cluster.pid(id).unwrap(), libc::SIGHUP);
            // The file watcher logs the same reason, before or after the reload does.
            let is_report = |line: &&str| {
                line.contains(expected) && line.contains("The keys are unchanged") && line.ends_with('\n')
            };
            let report = wait_for("the reload's report", || {
                replica_log(&cluster, id).split_inclusive('\n').find(is_report).map(String::from)
            });
            assert!(report.contains("are unchanged: accepts 1, sends with 1"), "{report}");
            let log = replica_log(&cluster, id);
            assert!(!log.contains(&secret[..30]), "{log}");
        }
        writers.wait_for_responses(RESPONSES_PER_STEP);
    }
    writers.finish();
    await_agreement(&mut cluster);
    assert!(statuses(&cluster).iter().all(|status| status.node.keys == before));
    assert_eq!(sum_counter(&cluster, "drop_tag") + sum_counter(&cluster, "drop_key"), 0);
}

/// When root edits the key file, its owner is preserved, so that unprivileged replicas can reload it.
fn unprivileged_replicas_reload_keys(backend: BackendChoice) {
    let mut spec = with_long_timeouts(spec(backend));
    spec.user = Some("nobody".to_owned());
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    for step in [Step::Add, Step::Send(2), Step::Drop(1)] {
        let ids = edit_keys(&cluster, step);
        for id in 0..REPLICAS {
            reload_keys(&cluster, id, &ids);
            client.put(b"key", format!("{step:?} {id}").as_bytes()).unwrap();
        }
    }
    await_agreement(&mut cluster);
    assert_eq!(sum_counter(&cluster, "drop_tag") + sum_counter(&cluster, "drop_key"), 0);
}

over_both_backends!(rotation_is_seamless);
over_both_backends!(unknown_key_is_dropped_until_reload);
over_both_backends!(unprivileged_replicas_reload_keys);
over_both_backends!(invalid_key_file_is_ignored);
