//! The `bench`, `plot` and `demo` commands.

use std::path::Path;
use std::process::{Command, Stdio};

use paxos_demo::lab::report::{Report, Run, Summary};

use crate::harness::*;

#[test]
fn bench_writes_report_and_plots() {
    require_root!();
    let temp = tempfile::tempdir().unwrap();
    let plots = temp.path().join("plots");
    let backends = if cfg!(feature = "ebpf") { "udp,ebpf,udp-sendto" } else { "udp,udp-sendto" };
    let repeats: usize = by_tier(1, 2);
    let line =
        format!("bench --replicas 3 --clients 2,4 --seconds 0.3 --repeat {repeats} --backends {backends}");
    let (report, output) = json_report::<Report>(cli(&line).arg("--plot").arg(&plots));
    let count = backends.split(',').count();
    assert_eq!(report.runs.len(), count * 2 * repeats);
    assert_eq!(report.summary.len(), (count - 1) * 2);
    assert!(report.summary.iter().all(|summary| summary.pairs == repeats && summary.throughput_ratio > 0.0));
    for run in &report.runs {
        assert!(run.requests > 0 && run.errors == 0, "{run:?}");
        assert!(run.latency_us.p50 > 0.0 && run.cpu_us_per_request > 0.0, "{run:?}");
        assert!(run.leader_syscalls_per_request > 0.0, "{run:?}");
        assert_eq!(run.backend == "ebpf", !run.hook.is_empty(), "{run:?}");
    }
    // Only the number of clients varies, so there is one plot.
    let files: Vec<_> = std::fs::read_dir(plots).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(files, ["latency-throughput-3.svg"]);
    assert!(stderr(&output).contains("[1/"), "progress is visible");
}

#[test]
#[ignore = "release tier"]
fn bench_compares_authentication() {
    require_root!();
    let backends = if cfg!(feature = "ebpf") { "udp,ebpf" } else { "udp" };
    let line = format!("bench --replicas 3 --clients 4 --seconds 0.3 --repeat 1 --backends {backends}");
    let (report, output) = json_report::<Report>(cli(&line).args(["--authentication", "off,on"]));
    for backend in backends.split(',') {
        let runs = report.runs.iter().filter(|run| run.backend == backend);
        assert_eq!(runs.map(|run| run.setting.authentication).collect::<Vec<_>>(), [false, true]);
        let is_self_comparison = |s: &&Summary| s.backend == backend && s.vs == backend;
        let summary = report.summary.iter().find(is_self_comparison).expect("compared with itself");
        assert!(summary.setting.authentication && !summary.vs_authentication && summary.pairs == 1);
    }
    assert!(stdout(&output).contains("vs no keys"), "{}", stdout(&output));
}

#[test]
fn bench_encrypts_and_leaves_out_the_kernel_log_with_disk() {
    require_root!();
    let backend = if cfg!(feature = "ebpf") { "ebpf" } else { "udp" };
    let line = "bench --replicas 3 --clients 4 --seconds 0.2 --repeat 1 --durability disk --encryption on --backends";
    let (report, output) = json_report::<Report>(cli(line).arg(backend));
    let [run] = &report.runs[..] else { panic!("{report:?}") };
    assert!(
        run.requests > 0 && run.errors == 0 && run.setting.encryption && run.setting.no_leases,
        "{run:?}"
    );
    assert_eq!(run.no_kernel_log, cfg!(feature = "ebpf"));
    assert!(stdout(&output).contains("encrypted"), "{}", stdout(&output));
}

#[test]
#[ignore = "release tier"]
fn bench_compares_durability_and_reports_leader_cpu() {
    require_root!();
    let line = "bench --replicas 3 --clients 4 --seconds 0.3 --repeat 1 --backends udp --log-slots 1024";
    let (report, output) = json_report::<Report>(cli(line).args(["--durability", "memory,disk"]));
    let settings = |run: &Run| (run.setting.durability, run.setting.log_slots);
    let settings: Vec<_> = report.runs.iter().map(settings).collect();
    assert_eq!(settings, [(Durability::Memory, 1024), (Durability::Disk, 1024)]);
    let kernel = &report.host.kernel;
    assert!(kernel.chars().all(|c| c.is_ascii_digit() || c == '.'), "{kernel}");
    for run in &report.runs {
        assert!(run.leader_user_us_per_request <= run.leader_cpu_us_per_request, "{run:?}");
        // The kernel reports CPU time in ticks of 10 ms, so a run with few requests may report zero.
        assert!(run.leader_cpu_us_per_request > 0.0 || run.requests < 2000, "{run:?}");
    }
    assert!(stdout(&output).contains("vs memory"), "{}", stdout(&output));
}

/// Checks that writes wait for an emulated sync, and returns the reports. A slow machine cannot break this lower bound.
fn bench_with_synced_acks(options: &str) -> (serde_json::Value, String) {
    let backend = if cfg!(feature = "ebpf") { "ebpf" } else { "udp" };
    let line = format!(
        "bench --replicas 3 --backends {backend} --clients 1 --reads 0 --seconds 0.5 --repeat 1 --sync-us 10000 {options}"
    );
    let (json, output) = json_report::<serde_json::Value>(&mut cli(&line));
    assert!(json["runs"][0]["latency_us"]["p50"].as_f64().unwrap() >= 10_000.0, "{json}");
    (json, stdout(&output))
}

#[test]
fn bench_emulates_sync_time() {
    require_root!();
    let (json, text) = bench_with_synced_acks("--durability disk");
    assert!(
        json["sync_us"] == 10_000 && json["failed_follower"] == false && json["raw_disk"].is_null(),
        "{json}"
    );
    assert!(json["traffic"][0]["syncs_per_write"].as_f64().is_some_and(|syncs| syncs > 0.0), "{json}");
    assert!(text.contains("each sync takes 10000 us longer") && !text.contains("killed"), "{text}");
}

#[test]
fn bench_emulates_stalls_and_a_slow_member() {
    require_root!();
    let (json, text) = bench_with_synced_acks(
        "--durability disk --stall-one-in 1 --stall-us 15000 --slow-member 2 --slow-us 1000",
    );
    assert!(json["runs"][0]["latency_us"]["p50"].as_f64().unwrap() >= 25_000.0, "{json}");
    let disks = serde_json::json!(
        {"sync_us": 10_000, "stall_one_in": 1, "stall_us": 15_000, "slow_member": 2, "slow_us": 1000}
    );
    assert_eq!(json["disks"], disks);
    assert!(text.contains("one sync in 1 stalls for 15000 us") && text.contains("member 2 takes"), "{text}");
}

#[test]
fn bench_with_failed_follower_measures_synced_acks() {
    require_root!();
    let (json, text) = bench_with_synced_acks("--durability process --fail-follower");
    assert_eq!(json["failed_follower"], true);
    assert!(text.contains("One follower was killed"), "{text}");
}

#[test]
fn bench_rejects_conditions_that_do_not_apply() {
    for (line, expected) in [
        ("bench --sync-us 1000", "--durability process or disk"),
        ("bench --durability disk --sync-us 50001", "50000"),
        ("bench --durability disk --sync-us -1", "50000"),
        ("bench --durability disk --sync-us 1 --plot charts", "cannot be used with"),
        ("bench --durability disk --stall-one-in 9 --stall-us 9", "--sync-us"),
        ("bench --durability disk --sync-us 1 --stall-one-in 9", "--stall-us"),
        ("bench --durability disk --sync-us 1 --stall-us 9", "--stall-one-in"),
        ("bench --durability disk --sync-us 1 --stall-one-in 0 --stall-us 9", "1..=1000000"),
        ("bench --durability disk --sync-us 1 --slow-member 0", "--slow-us"),
        (
            "bench --durability disk --sync-us 1 --replicas 5,3 --slow-member 3 --slow-us 9",
            "members are 0 to 2",
        ),
        ("bench --replicas 1,3 --fail-follower", "at least 3 replicas"),
        ("bench --fail-follower --plot charts", "cannot be used with"),
    ] {
        assert_exit(&cli(line).output().unwrap(), 2, expected);
    }
}

#[test]
fn replica_emulates_sync_time_only_on_tmpfs() {
    let dir = tempfile::tempdir().unwrap();
    let on_tmpfs = matches!(rustix::fs::statfs(dir.path()).unwrap().f_type as _, libc::TMPFS_MAGIC);
    let mut replica = cli("replica --config missing.toml --id 0 --bench-sync-us 1000 --data-dir .");
    let output = replica.current_dir(&dir).output().unwrap();
    assert_exit(&output, 1, if on_tmpfs { "missing.toml" } else { "is not on tmpfs" });
}

#[test]
fn plot_rejects_reports_of_different_commits() {
    let temp = tempfile::tempdir().unwrap();
    let report = |commit: &str| {
        let path = temp.path().join(format!("{commit}.json"));
        let host = format!(r#"{{"kernel":"6","cpus":2,"hook":"","fabric":"bridge","commit":"{commit}"}}"#);
        std::fs::write(&path, format!(r#"{{"schema":1,"host":{host},"runs":[],"summary":[]}}"#)).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (first, second, out) = (report("aaaa"), report("bbbb"), temp.path().join("out"));
    let plot = |reports: &[&str]| run(&[&["plot", "--out", out.to_str().unwrap()], reports].concat());
    let output = plot(&[&first, &second]);
    assert_exit(&output, 1, "the commit differs (aaaa, bbbb)");
    let output = plot(&[&first, &first]);
    assert_eq!(output.status.code(), Some(0), "having nothing to plot is not an error");
    assert!(stderr(&output).contains("vary no parameter"), "{}", stderr(&output));
}

#[test]
fn bench_script_rejects_unknown_comparison() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/bench");
    let output = Command::new(script).args(["--only", "rate,nonsense"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let error = stderr(&output);
    assert!(error.contains("nonsense: there are replicas") && error.contains("disk slots rate"), "{error}");
}

#[test]
fn demo_succeeds() {
    require_root!();
    let (report, output) = json_report::<Report>(&mut cli("demo --replicas 3 --seconds 0.3"));
    assert!(stdout(&output).contains("responses were correct"), "{}", stdout(&output));
    assert!(stdout(&output).contains("kernel UDP"), "{}", stdout(&output));
    assert_eq!(report.runs.iter().any(|run| run.backend == "ebpf"), cfg!(feature = "ebpf"));
}

#[test]
fn interrupted_demo_cleans_up() {
    require_root!();
    // Interrupt the demo during startup and during the load.
    for after_ms in [5, 100, 400, 1500].into_iter().chain(by_tier(None, Some(3000))) {
        let temp = tempfile::tempdir().unwrap();
        // Reset SIGINT to its default action. If the tests run as a shell's background job, they inherit an ignored SIGINT.
        let mut demo = Command::new("env")
            .arg("--default-signal=INT")
            .arg(program())
            .args(["demo", "--replicas", "3", "--seconds", "20"])
            .env("TMPDIR", temp.path())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(std::time::Duration::from_millis(after_ms));
        let pid = demo.id();
        let replicas = children(pid);
        signal(pid, libc::SIGINT);
        // If the demo has installed its signal handler, it exits with 1. Otherwise the signal kills it.
        let code = wait_for("the demo to exit", || demo.try_wait().unwrap()).code();
        assert!(matches!(code, None | Some(1)), "after {after_ms} ms");
        wait_until("the replicas to exit", || replicas.iter().all(|pid| !alive(*pid)));
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0, "after {after_ms} ms");
    }
}

#[cfg(feature = "ebpf")]
#[test]
fn bench_leaves_no_pins_on_host_bpffs() {
    require_root!();
    let script = r#"
        set -e
        mount -t bpf bpf /sys/fs/bpf
        "$0" bench --backends ebpf --durability process --replicas 3 --clients 2 --seconds 0.1 --repeat 1
        test ! -e /sys/fs/bpf/electrode
    "#;
    succeed(Command::new("unshare").args(["--mount", "sh", "-c", script]).arg(program()));
}
