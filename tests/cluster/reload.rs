//! Reloading cluster.toml with `paxos-demo reload` and with SIGHUP.

use crate::harness::*;

#[test]
fn reload_applies_all_settings_or_none() {
    let mut cluster = start(loopback(3));
    let file = cluster.config_path();
    let text = std::fs::read_to_string(&file).unwrap();
    let reload = |lines: &str, flags: &[&str]| {
        std::fs::write(&file, format!("{lines}\n{text}")).unwrap();
        let output = cli("reload --config").arg(&file).args(flags).output().unwrap();
        (output.status.code().unwrap(), all_output(&output))
    };
    let limits = || -> Vec<_> {
        let statuses = cluster.statuses(TIMEOUT).unwrap();
        statuses.iter().flatten().map(|status| status.replica.state_bytes_max).collect()
    };

    let (code, printed) = reload("state_bytes_max = 5000000", &[]);
    assert_eq!((code, printed.matches("state_bytes_max = 5000000").count()), (0, 3), "{printed}");
    assert_eq!(limits(), [Some(5_000_000); 3]);

    let (code, printed) = reload("state_bytes_max = 6000000\nfollower_reads = true", &[]);
    assert_eq!(
        (code, printed.matches("rejected a file: changing follower_reads requires a restart").count()),
        (1, 3),
        "{printed}"
    );
    let (code, printed) = reload("state_bytes_max = 6000000\nlog_level = 'loud'", &[]);
    assert!(
        code == 1 && printed.contains("`loud`") && !printed.contains("rejected"),
        "no replica is contacted: {printed}"
    );
    assert_eq!(limits(), [Some(5_000_000); 3]);

    let (code, printed) = reload("state_bytes_max = 5000000", &["--id", "1"]);
    assert_eq!((code, &*printed), (0, "Replica 1: reloaded cluster.toml: no setting has changed\n"));
    let (code, printed) = reload("", &["--id", "3"]);
    assert!(code == 1 && printed.contains('3'), "{printed}");

    let other = file.with_file_name("other.toml");
    std::fs::write(&other, format!("log_level = 'warn'\n{text}")).unwrap();
    let printed = stderr(&run(&["reload", "--config", other.to_str().unwrap()]));
    assert!(printed.contains("cluster.toml, which has different contents"), "{printed}");

    signal(cluster.pid(2).unwrap(), libc::SIGSTOP);
    let (code, printed) = reload("", &[]);
    assert!(code == 1 && printed.contains("replica 2 runs here but does not respond"), "{printed}");
    cluster.kill(2).unwrap();
    let (code, printed) = reload("", &["--id", "2"]);
    assert!(code == 1 && printed.contains("no replica 2 on this machine responds"), "{printed}");
    let (code, printed) = reload("", &[]);
    assert!(code == 0 && printed.contains("(remote or unreachable): 2."), "{printed}");
}

#[test]
fn log_level_is_reloaded() {
    let cluster = start(loopback(1));
    let text = std::fs::read_to_string(cluster.config_path()).unwrap();
    let reload = |lines: &str| {
        std::fs::write(cluster.config_path(), format!("{lines}\n{text}")).unwrap();
        signal(cluster.pid(0).unwrap(), libc::SIGHUP);
    };
    reload("log_level = 'warn'\nstate_bytes_max = 5000000");
    wait_until("the new limit", || statuses(&cluster)[0].replica.state_bytes_max == Some(5_000_000));
    reload("log_level = 'loud'");
    wait_for_log(&cluster, 0, "unknown variant `loud`");
    assert!(!replica_log(&cluster, 0).contains("reloaded cluster.toml"));
    reload("");
    wait_for_log(&cluster, 0, "reloaded cluster.toml: log_level = \"info\"");
}
