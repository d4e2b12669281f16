//! `paxos-demo reload`: whoever changes a file hears what each replica made of it.

use std::process::Command;

#[test]
fn a_file_is_taken_over_or_refused_whole() {
    let mut cluster = crate::common::start(crate::common::loopback(3));
    let file = cluster.config_path();
    let text = std::fs::read_to_string(&file).unwrap();
    let reload = |lines: &str, more: &[&str]| {
        std::fs::write(&file, format!("{lines}\n{text}")).unwrap();
        let mut command = Command::new(crate::common::program());
        let output = command.arg("reload").arg("--config").arg(&file).args(more).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let bounds = || -> Vec<_> {
        let statuses = cluster.statuses(crate::common::PATIENCE).unwrap();
        statuses.iter().flatten().map(|status| status.replica.state_bytes_max).collect()
    };

    let (code, said) = reload("state_bytes_max = 5000000", &[]);
    assert_eq!((code, said.matches("state_bytes_max = 5000000").count()), (0, 3), "{said}");
    assert_eq!(bounds(), [Some(5_000_000); 3]);

    let (code, said) = reload("state_bytes_max = 6000000\nprotected = true", &[]);
    assert_eq!(
        (code, said.matches("rejected a file: changing protected requires a restart").count()),
        (1, 3),
        "{said}"
    );
    let (code, said) = reload("state_bytes_max = 6000000\nlog_level = 'loud'", &[]);
    assert!(code == 1 && said.contains("`loud`") && !said.contains("rejected"), "nobody is asked: {said}");
    assert_eq!(bounds(), [Some(5_000_000); 3]);

    let (code, said) = reload("state_bytes_max = 5000000", &["--id", "1"]);
    assert_eq!((code, &*said), (0, "Replica 1: reloaded cluster.toml: no setting has changed\n"));
    let (code, said) = reload("", &["--id", "3"]);
    assert!(code == 1 && said.contains('3'), "{said}");

    let other = file.with_file_name("other.toml");
    std::fs::write(&other, format!("log_level = 'warn'\n{text}")).unwrap();
    let said = crate::common::stderr(&crate::common::run(&["reload", "--config", other.to_str().unwrap()]));
    assert!(said.contains("cluster.toml, which has different contents"), "{said}");

    crate::common::signal(cluster.pid(2).unwrap(), libc::SIGSTOP);
    let (code, said) = reload("", &[]);
    assert!(code == 1 && said.contains("replica 2 runs here but does not respond"), "{said}");
    cluster.kill(2).unwrap();
    let (code, said) = reload("", &["--id", "2"]);
    assert!(code == 1 && said.contains("no replica 2 on this machine responds"), "{said}");
    let (code, said) = reload("", &[]);
    assert!(code == 0 && said.contains("(remote or unreachable): 2."), "{said}");
}
