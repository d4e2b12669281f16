//! `paxos-demo load` against running clusters.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use paxos_demo::lab::load::report::LoadReport;
use paxos_demo::lab::report::Report;
use paxos_demo::lab::workload::{self, Control, Load, Phase};

use crate::harness::*;

/// Builds a `load` command for the cluster.
fn load(cluster: &Cluster, args: &str) -> Command {
    let mut command = Command::new(program());
    command.arg("load").arg("--config").arg(cluster.config_path()).args(args.split_whitespace());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn read(path: &Path) -> LoadReport {
    LoadReport::from_json(&std::fs::read_to_string(path).unwrap()).unwrap()
}

#[test]
fn concurrent_generators_join_reports_and_clean_up() {
    let mut spec = with_long_timeouts(loopback(3));
    spec.authenticated = true;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    client.put(b"greeting", b"hello").unwrap();

    let temp = tempfile::tempdir().unwrap();
    let file = |name: &str| temp.path().join(name);
    let start_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 3;
    let generators = ["a.json", "b.json"].map(|name| {
        let args = format!("--clients 2 --seconds 2 --reads 50 --start-at {start_at} --json");
        load(&cluster, &args).arg(file(name)).spawn().unwrap()
    });
    for generator in generators {
        let output = generator.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        assert!(stdout(&output).contains("3 replicas over udp"), "{}", stdout(&output));
    }
    assert_eq!(client.get(b"greeting").unwrap(), Some(b"hello".to_vec()));
    // The generators delete their keys at the end, but a follower may not have applied the last deletion yet.
    wait_until("the keys to be deleted", || statuses(&cluster).iter().all(|status| status.replica.keys == 1));

    // No generator may start before `--start-at`. Scheduling delays each by a different amount, so align
    // their measurement windows before `--merge` merges the reports.
    for path in ["a.json", "b.json"].map(file) {
        let mut part = read(&path);
        assert!(part.windows[0].began_ms >= start_at * 1000);
        (part.windows[0].began_ms, part.report.runs[0].seconds) = (start_at * 1000, 2.0);
        std::fs::write(path, part.to_json()).unwrap();
    }
    let joined = file("all.json");
    let names = ["a.json", "b.json", "all.json"].map(|name| file(name).to_str().unwrap().to_owned());
    let output = run(&["load", "--merge", &names[0], &names[1], "--json", &names[2]]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let (parts, all) = ([read(&file("a.json")), read(&file("b.json"))], read(&joined));
    let run_of = |part: &LoadReport| part.report.runs[0].clone();
    assert!(parts.iter().all(|part| run_of(part).requests > 0 && run_of(part).errors == 0));
    assert_eq!(run_of(&all).requests, parts.iter().map(|part| run_of(part).requests).sum::<u64>());
    assert_eq!((run_of(&all).setting.clients, run_of(&all).setting.authentication), (4, true));
    let count = |part: &LoadReport| part.windows[0].latency_ns.iter().map(|(_, count)| count).sum::<u64>();
    assert_eq!(count(&all), parts.iter().map(count).sum::<u64>());

    // Joining a report with one of its own inputs, as the glob `*.json` would, must be rejected.
    let output = run(&["load", "--merge", &names[0], &names[2]]);
    assert_exit(&output, 1, "already included in another report");
}

/// Guards against coordinated omission: an outage must delay every request that is due during it, not one per client.
#[test]
fn open_loop_latency_includes_outage() {
    let cluster = start(with_long_timeouts(loopback(3)));
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    let (control, load) = (Arc::new(Control::default()), Load { rate: Some(500.0), ..Load::closed(4, 64) });
    control.enter(Phase::Measure);
    let shared = Arc::clone(&control);
    let generator = std::thread::spawn(move || workload::run(socket, &group, load, &shared).unwrap());
    let await_responses = |more: u64| {
        let target = control.answered() + more;
        wait_until("responses", || control.answered() >= target);
    };
    let replicas = || (0..3).map(|id| cluster.pid(id).unwrap());
    await_responses(10);
    replicas().for_each(pause);
    // The 200 requests that arrive in the first half of the outage wait 400 ms or longer.
    std::thread::sleep(Duration::from_millis(800));
    replicas().for_each(|pid| signal(pid, libc::SIGCONT));
    await_responses(400);
    control.enter(Phase::Drain);
    let slow = generator.join().unwrap().latency.count_between(400_000_000, u64::MAX);
    assert!(slow >= 199, "{slow}");
}

#[test]
fn report_of_several_settings_can_be_plotted() {
    let cluster = start(loopback(1));
    let temp = tempfile::tempdir().unwrap();
    let json = temp.path().join("report.json");
    let output = load(&cluster, "--clients 1,2 --seconds 0.1 --json").arg(&json).output().unwrap();
    let report = Report::from_json(&std::fs::read_to_string(&json).unwrap()).unwrap();
    let has_empty_window = report.runs.iter().any(|run| run.requests == 0);
    assert_eq!(output.status.code(), Some(has_empty_window.into()), "{}", stderr(&output));
    assert_eq!(report.runs.iter().map(|run| run.setting.clients).collect::<Vec<_>>(), [1, 2]);
    let output = run(&["plot", "--out", temp.path().to_str().unwrap(), json.to_str().unwrap()]);
    assert!(stdout(&output).contains("latency-throughput-1.svg"), "{}", stderr(&output));
}

#[test]
fn errors_give_advice() {
    let mut cluster = start(loopback(1));
    let stderr_of = |cluster: &Cluster, args: &str, code: i32| {
        let output = load(cluster, args).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{args}: {}", stderr(&output));
        stderr(&output)
    };
    let json = cluster.config_path().with_file_name("overload.json");
    let text = stderr_of(&cluster, &format!("--rate 10000000 --seconds 0.1 --json {}", json.display()), 1);
    match read(&json).report.runs[0].requests {
        0 => assert!(text.contains("no request completed in a measurement window"), "{text}"),
        _ => assert!(text.contains("lower --rate") && text.contains("--clients"), "{text}"),
    }
    let text = stderr_of(&cluster, "--payload-bytes 64,2000000 --seconds 0.1", 1);
    assert!(text.contains("--payload-bytes") && text.contains("shorter"), "{text}");
    assert!(stderr_of(&cluster, "--start-at 5", 2).contains("takes a Unix time"));
    let missing = stderr_of(&cluster, "--merge no.json", 1);
    assert!(missing.contains("cannot read no.json"), "{missing}");
    let toml = cluster.config_path();
    let text = stderr_of(&cluster, &format!("--merge {}", toml.display()), 1);
    assert!(text.contains("cluster.toml: not a `bench --json` or `load --json` report"), "{text}");
    cluster.kill(0).unwrap();
    let text = stderr_of(&cluster, "", 1);
    assert!(text.contains("no replica of") && text.contains("Check that the group is running"), "{text}");
}
