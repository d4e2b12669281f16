//! The HTTP monitoring endpoints and the Prometheus alert rules.

use std::process::Command;

use crate::common::{program, wait_for};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/alerts.yml");

struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Checks nothing unless `promtool` is installed.
#[test]
fn prometheus_accepts_the_alerts() {
    match Command::new("promtool").args(["check", "rules", RULES]).output() {
        Ok(output) => assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr)),
        Err(error) => println!("there is no promtool here: {error}"),
    }
}

#[test]
fn replica_serves_probes_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let port = crate::common::free_ports(2);
    let config = dir.path().join("cluster.toml");
    std::fs::write(&config, format!("group = 1\n[[replicas]]\nindex = 0\naddress = \"127.0.0.1:{port}\"\n"))
        .unwrap();
    let metrics = format!("127.0.0.1:{}", port + 1);
    let replica = Command::new(program())
        .args([
            "replica",
            "--id",
            "0",
            "--backend",
            "udp",
            "--bootstrap",
            "--metrics",
            &metrics,
            "--log",
            "json",
        ])
        .args([std::ffi::OsStr::new("--config"), config.as_os_str()])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut replica = KillOnDrop(replica);
    let http_get = |path: &str| {
        use std::io::{Read, Write};
        let mut stream = std::net::TcpStream::connect(&metrics).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: here\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        Some(response)
    };
    wait_for("a replica that serves", || {
        http_get("/ready").filter(|response| response.contains("\r\n\r\nleader"))
    });
    let client = |request: &[&str]| {
        let mut client = Command::new(program());
        // `--config` may follow the subcommand.
        client.arg("client").args(request).arg("--config").arg(&config);
        assert!(client.status().unwrap().success(), "{request:?}");
    };
    client(&["put", "key", "value"]);
    client(&["get", "key"]);
    assert!(http_get("/safe-to-stop").unwrap().contains("there is no other"), "no other replica has the key");
    let responses = ["/live", "/safe-to-stop", "/metrics", "/other"].map(|path| http_get(path).unwrap());
    replica.0.kill().unwrap();
    let mut lines = String::new();
    std::io::Read::read_to_string(&mut replica.0.stdout.take().unwrap(), &mut lines).unwrap();

    let codes = responses.each_ref().map(|response| response.split(' ').nth(1).unwrap());
    assert_eq!(codes, ["200", "503", "200", "404"], "{responses:?}");
    for line in [
        "electrode_leads 1.0",
        "electrode_requests_total{kind=\"write\",outcome=\"done\"} 1",
        "electrode_requests_total{kind=\"read\",outcome=\"done\"} 1",
        "electrode_requests_total{kind=\"read\",outcome=\"try_again\"} 0",
        "le=\"+Inf\"",
        "# EOF",
    ] {
        assert!(responses[2].contains(line), "no {line} in {}", responses[2]);
    }
    for stage in ["queued", "sent", "committed", "applied"] {
        let count = format!("electrode_batch_seconds_count{{stage=\"{stage}\"}} ");
        let count = responses[2].split_once(&count).expect("each stage is counted").1;
        assert!(!count.starts_with("0\n"), "{stage}");
    }
    // An alert on a metric that does not exist would never fire.
    let rules = std::fs::read_to_string(RULES).unwrap();
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let names = rules.split(|c| !is_name(c)).filter(|word| word.starts_with("electrode_"));
    let missing: Vec<_> = names.filter(|name| !responses[2].contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:?}");

    let events: Vec<serde_json::Value> =
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let leads = events.iter().find(|event| event["message"].as_str().unwrap().contains("leads view"));
    let leads = leads.unwrap_or_else(|| panic!("{lines}"));
    assert_eq!((&leads["view"], &leads["replica"], &leads["level"]), (&0.into(), &0.into(), &"INFO".into()));
}
