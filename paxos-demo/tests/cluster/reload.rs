//! `paxos-demo reload`, which reports each replica's result.

use std::process::Command;

#[test]
fn reload_applies_all_settings_or_none() {
    let mut cluster = crate::common::start(crate::common::loopback(3));
    let file = cluster.config_path();
    let text = std::fs::read_to_string(&file).unwrap();
    let reload = |lines: &str, flags: &[&str]| {
        std::fs::write(&file, format!("{lines}\n{text}")).unwrap();
        let mut command = Command::new(crate::common::program());
        let output = command.arg("reload").arg("--config").arg(&file).args(flags).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let limits = || -> Vec<_> {
        let statuses = cluster.statuses(crate::common::TIMEOUT).unwrap();
        statuses.iter().flatten().map(|status| status.replica.state_bytes_max).collect()
    };

    let (code, printed) = reload("state_bytes_max = 5000000", &[]);
    assert_eq!((code, printed.matches("state_bytes_max = 5000000").count()), (0, 3), "{printed}");
    assert_eq!(limits(), [Some(5_000_000); 3]);

    let (code, printed) = reload("state_bytes_max = 6000000\nprotected = true", &[]);
    assert_eq!(
        (code, printed.matches("rejected a file: changing protected requires a restart").count()),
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
    let printed =
        crate::common::stderr(&crate::common::run(&["reload", "--config", other.to_str().unwrap()]));
    assert!(printed.contains("cluster.toml, which has different contents"), "{printed}");

    crate::common::signal(cluster.pid(2).unwrap(), libc::SIGSTOP);
    let (code, printed) = reload("", &[]);
    assert!(code == 1 && printed.contains("replica 2 runs here but does not respond"), "{printed}");
    cluster.kill(2).unwrap();
    let (code, printed) = reload("", &["--id", "2"]);
    assert!(code == 1 && printed.contains("no replica 2 on this machine responds"), "{printed}");
    let (code, printed) = reload("", &[]);
    assert!(code == 0 && printed.contains("(remote or unreachable): 2."), "{printed}");
}
