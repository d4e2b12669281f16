//! End-to-end tests of the `elecctl` binary.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output, Stdio};

use crate::common::foreign::command;
use crate::common::group::{Recorder, group, members, open, round};
use crate::common::hosts::{fabric, wait_until};
use crate::common::victim::{Attachment, Victim};
use electrode::config::{Backend, Hook, TcMechanism};
use electrode::fabric::{Fabric, Family};

const ELECCTL: &str = env!("CARGO_BIN_EXE_elecctl-for-tests");

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn elecctl(args: &[&str]) -> Output {
    Command::new(ELECCTL).args(args).output().unwrap()
}

fn elecctl_on(fabric: &Fabric, host: usize, args: &[&str]) -> Output {
    let netns = fabric.host(host).netns().path();
    elecctl(&[&["--netns", netns.to_str().unwrap()], args].concat())
}

#[test]
fn doctor_needs_no_privileges() {
    let output = elecctl(&["doctor"]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("backend of `auto`"), "{}", text(&output));

    let output = elecctl(&["doctor", "--json", "--interface", "lo"]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["schema"], 1);
    assert_eq!(report["backend"], "udp", "there is no hook on lo");
    assert_eq!(report["interfaces"][0]["hook"], "none");
    let needed = report["capabilities"]["needed"].as_array().unwrap();
    assert!(needed.len() == 3 && needed.iter().all(|need| need["purpose"].is_string()), "{report}");
}

#[test]
fn errors_have_exit_codes_and_messages() {
    assert_eq!(elecctl(&[]).status.code(), Some(2));
    assert_eq!(elecctl(&["doctor", "--colour"]).status.code(), Some(2));
    let output = elecctl(&["doctor", "--interface", "eth-none"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("no interface eth-none"), "{}", text(&output));
    let output = elecctl(&["--netns", "/nowhere", "status"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("/nowhere"), "{}", text(&output));
}

/// There may be further owners, because other tests open every program of the machine to inspect it.
#[track_caller]
fn assert_owned_by_this_process(owners: &serde_json::Value) {
    let processes = owners["processes"].as_array().unwrap();
    assert!(processes.iter().any(|process| process["pid"] == std::process::id()), "{owners}");
}

#[test]
fn status_lists_endpoints() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let output = elecctl_on(&fabric, 0, &["status"]);
    assert!(text(&output).contains("no Electrode programs"), "{}", text(&output));

    let mut endpoints = group(&fabric, 2, |c| c.backend = Backend::Ebpf);
    let mut seen = Recorder::default();
    endpoints[0].elec_broadcast(&round(2, 1, 0, 1), b"x").unwrap();
    seen.poll_until(&mut endpoints[0], "a quorum", |s| s.quorums == [1]);

    let output = elecctl_on(&fabric, 1, &["status", "--json"]);
    let status: serde_json::Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {}", text(&output)));
    let endpoint = &status["endpoints"][0];
    assert_eq!(endpoint["identity"]["addr"], members(&fabric, 2)[1].to_string(), "{status}");
    assert_eq!(endpoint["identity"]["member"], 1);
    assert_eq!(endpoint["gate"]["state"], "follow");
    assert_eq!(endpoint["gate"]["op"], 1);
    assert_eq!((&endpoint["gate"]["view"], &endpoint["gate"]["leader"]), (&0.into(), &0.into()));
    assert_eq!(status["netns"], fabric.host(1).netns().inode().unwrap());
    assert_eq!(endpoint["counters"]["tx_ack"], 1);
    assert_owned_by_this_process(&endpoint["owners"]);
    let programs: Vec<_> =
        endpoint["attachments"].as_array().unwrap().iter().map(|a| a["program"].as_str().unwrap()).collect();
    assert_eq!(programs, ["elec_rx_tc", "elec_tx"]);

    let output = elecctl_on(&fabric, 0, &["status"]);
    assert!(text(&output).contains("lead, epoch 1"), "{}", text(&output));
    // `doctor` also lists the programs.
    let output = elecctl_on(&fabric, 0, &["doctor"]);
    let report = text(&output);
    assert!(report.contains("elec_tx (Electrode)") && report.contains("virtual device (veth)"), "{report}");
}

#[test]
fn doctor_advises_route_until_one_is_cacheable() {
    require!(root);
    const ADVICE: &str = "ip route append 239.192.69.67 dev eth0";
    let fabric = fabric(2, Family::V4);
    let advises = |fabric: &Fabric, host| text(&elecctl_on(fabric, host, &["doctor"])).contains(ADVICE);
    assert!(advises(&fabric, 0));
    command(fabric.host(0).netns(), "ip route add default via 10.76.0.2");
    assert!(advises(&fabric, 0));
    command(fabric.host(0).netns(), ADVICE);
    assert!(!advises(&fabric, 0) && advises(&fabric, 1));
    assert!(!advises(&fabric.with_multicast_routes().unwrap(), 1));
}

#[test]
fn every_mechanism_is_listed_by_its_name() {
    require!(root);
    let fabric = fabric(2, Family::V6);
    for (hook, mechanism, expected) in [
        (Hook::XdpGeneric, TcMechanism::Auto, "xdp-generic ingress"),
        (Hook::Xdp, TcMechanism::Auto, "xdp ingress"),
        (Hook::Tc, TcMechanism::Clsact, "clsact ingress"),
    ] {
        let endpoint = open(&fabric, 2, 1, &|c| (c.backend, c.hook, c.tc) = (Backend::Ebpf, hook, mechanism));
        for command in ["status", "doctor"] {
            let output = text(&elecctl_on(&fabric, 1, &[command]));
            assert!(output.contains(expected), "{command}: no {expected} in\n{output}");
        }
        drop(endpoint);
        // Retry, because a child that another test has just forked holds copies of all descriptors until it calls exec.
        wait_until(&format!("nothing is left after {expected}"), || {
            text(&elecctl_on(&fabric, 1, &["status"])).contains("no Electrode programs")
        });
        assert!(!tc_shows_clsact(&fabric), "after {expected}");
    }
}

/// The test mounts a private BPF file system, so that it cannot remove real logs.
#[test]
fn pinned_logs_are_removed_only_on_request() {
    require!(root);
    let script = r#"
        set -e
        mount -t bpf bpf /sys/fs/bpf
        cd /sys/fs/bpf
        mkdir -p electrode/dead electrode/used
        exec 9<electrode/used
        flock 9
        "$0" status
        "$0" detach
        ls electrode
        "$0" detach --kept-logs
        "$0" status --json
    "#;
    let output = Command::new("unshare").args(["--mount", "sh", "-c", script, ELECCTL]).output().unwrap();
    let text = text(&output);
    assert!(output.status.success(), "{text}");
    assert!(
        text.contains("electrode/dead: left by a stopped replica") && text.contains("electrode/used: in use"),
        "{text}"
    );
    assert!(text.contains("\ndead\nused\n"), "{text}");
    assert!(text.contains("removed  /sys/fs/bpf/electrode/dead"), "{text}");
    let status: serde_json::Value = serde_json::from_str(&text[text.find('{').unwrap()..]).unwrap();
    let left = serde_json::json!([{ "path": "/sys/fs/bpf/electrode/used", "in_use": true }]);
    assert_eq!(status["kept_logs"], left);
}

#[test]
fn watch_ends_with_ctrl_c() {
    require!(root);
    let child = Command::new(ELECCTL).arg("watch").stdout(Stdio::piped()).spawn().unwrap();
    let pid = child.id() as i32;
    // Wait until `watch` is ready for SIGINT. Before that, the signal would kill it.
    wait_until("watch blocks SIGINT", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let blocked = status.lines().find_map(|l| l.strip_prefix("SigBlk:")).unwrap_or("0").trim().to_owned();
        u64::from_str_radix(&blocked, 16).unwrap_or(0) & 2 != 0
    });
    // SAFETY: `pid` is our child, which has not been reaped.
    unsafe { libc::kill(pid, libc::SIGINT) };
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.status.signal()), (Some(0), None));
}

#[test]
fn watch_follows_the_counters() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let mut endpoints = group(&fabric, 2, |c| c.backend = Backend::Ebpf);
    let netns = fabric.host(1).netns();
    let mut child = Command::new(ELECCTL)
        .arg("--netns")
        .arg(netns.path())
        .args(["watch", "--json", "--count", "5", "--interval-ms", "100"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut seen, mut op) = (Recorder::default(), 0);
    let status = loop {
        op += 1;
        endpoints[0].elec_broadcast(&round(2, op, op - 1, 1), b"x").unwrap();
        seen.poll_until(&mut endpoints[0], "a quorum", |s| s.quorums.last() == Some(&op));
        // Polling frees the follower's log slots.
        seen.poll(&mut endpoints[1]);
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
    };
    assert!(status.success());
    let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let samples: Vec<serde_json::Value> =
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(samples.len(), 5, "{output}");
    let endpoint = |sample: usize| &samples[sample]["endpoints"][0];
    for (number, sample) in samples.iter().enumerate() {
        assert_eq!(
            (&sample["schema"], &sample["netns"]),
            (&1.into(), &netns.inode().unwrap().into()),
            "{sample}"
        );
        let endpoint = endpoint(number);
        assert!(endpoint["rates"]["tx_ack"].as_f64().unwrap() > 0.0, "{sample}");
        assert_eq!((&endpoint["gate"]["state"], &endpoint["gate"]["view"]), (&"follow".into(), &0.into()));
        let attachment = &endpoint["attachments"][0];
        assert_eq!((&attachment["interface"], &attachment["hook"]), (&"eth0".into(), &"tcx".into()));
        assert!(attachment["program_id"].as_u64().unwrap() > 0);
        assert_owned_by_this_process(&endpoint["owners"]);
    }
    for (path, name) in [("counters", "tx_ack"), ("gate", "op")] {
        let at = |sample| endpoint(sample)[path][name].as_u64().unwrap();
        assert!((1..5).all(|sample| at(sample) > at(sample - 1)), "{path} {name}: {output}");
    }

    // The text output has the same facts, and reports an endpoint that closes.
    let mut child = Command::new(ELECCTL)
        .arg("--netns")
        .arg(netns.path())
        .args(["watch", "--interval-ms", "50"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let line = lines.next().unwrap().unwrap();
    assert!(line.contains("eth0 tcx") && line.contains("follow, epoch 1, view 0, leader 0"), "{line}");
    drop(endpoints);
    assert!(lines.any(|line| line.unwrap().ends_with("gone")), "the end of the endpoint was not noticed");
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Starts a follower with clsact filters on host 1, and runs the callback. Then kills the follower and its
/// guard, the helper process that would remove the filters.
fn crash(fabric: &Fabric, while_alive: impl FnOnce(u32)) {
    let victim = Victim::start(fabric, 2, 1, Attachment::Clsact);
    while_alive(victim.pid());
    victim.kill_guards();
    victim.kill();
}

fn status(fabric: &Fabric) -> String {
    text(&elecctl_on(fabric, 1, &["status"]))
}

fn tc(fabric: &Fabric, args: &str) -> String {
    let output = fabric.host(1).netns().command("tc").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "tc {args}: {}", text(&output));
    text(&output)
}

fn tc_shows_clsact(fabric: &Fabric) -> bool {
    tc(fabric, "qdisc show dev eth0").contains("clsact")
}

#[test]
fn detach_removes_orphaned_filters() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    crash(&fabric, |pid| {
        // `detach` keeps the filters while their owner is alive.
        let output = elecctl_on(&fabric, 1, &["detach"]);
        assert!(output.status.success());
        assert!(text(&output).contains("nothing to remove"), "{}", text(&output));
        assert!(text(&output).contains(&format!("process {pid}")), "{}", text(&output));
        assert!(status(&fabric).contains("clsact ingress"), "{}", status(&fabric));
    });
    assert!(status(&fabric).contains("none: the process has exited"), "{}", status(&fabric));
    // `detach` removes nothing until the filters have timed out and disabled themselves (F2), because their
    // owner might be alive in another PID namespace.
    wait_until("detach", || text(&elecctl_on(&fabric, 1, &["detach"])).contains("removed  "));
    assert!(status(&fabric).contains("no Electrode programs"), "{}", status(&fabric));
    assert!(!tc_shows_clsact(&fabric));
    // A new endpoint can attach afterwards.
    drop(open(&fabric, 2, 1, &|c| (c.backend, c.tc) = (Backend::Ebpf, TcMechanism::Clsact)));
}

#[test]
fn a_start_removes_the_filters_of_dead_processes_only() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let filters = || status(&fabric).matches("(Electrode)").count();
    let open_on = |port| {
        open(&fabric, 2, 1, &|c| {
            (c.backend, c.tc) = (Backend::Ebpf, TcMechanism::Clsact);
            c.members[1].set_port(port);
        })
    };
    // This endpoint is never polled, so its lease has expired like that of a suspended process.
    let live = open_on(7900);
    for _ in 0..3 {
        crash(&fabric, |_| assert_eq!(filters(), 4, "{}", status(&fabric)));
    }
    drop(open_on(7901));
    assert_eq!(filters(), 2, "{}", status(&fabric));
    drop(live);
    assert_eq!(filters(), 0, "{}", status(&fabric));
}

#[test]
fn doctor_notices_a_time_namespace() {
    require!(root);
    if !std::path::Path::new("/proc/self/timens_offsets").exists() {
        return electrode_testkit::skip_on_this_kernel("this kernel has no time namespaces");
    }
    let output =
        Command::new("unshare").args(["--time", "--monotonic", "100", "--fork", ELECCTL, "doctor"]).output();
    let report = text(&output.unwrap());
    assert!(report.contains("backend of `auto` udp") && report.contains("time namespace"), "{report}");
}

#[test]
fn detach_keeps_foreign_filters() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    tc(&fabric, "qdisc add dev eth0 clsact");
    assert!(text(&elecctl_on(&fabric, 1, &["detach"])).contains("nothing to remove"));
    assert!(
        tc(&fabric, "qdisc show dev eth0").contains("clsact"),
        "a foreign qdisc stays even if it is empty"
    );

    // The bytecode is `return -1`, which continues with the next filter.
    tc(&fabric, "filter add dev eth0 ingress pref 7 bpf bytecode 1,6\t0\t0\t4294967295");
    let before = tc(&fabric, "filter show dev eth0 ingress");
    crash(&fabric, |_| ());
    wait_until("detach", || text(&elecctl_on(&fabric, 1, &["detach"])).contains("removed  "));
    assert_eq!(tc(&fabric, "filter show dev eth0 ingress"), before);
    assert!(tc(&fabric, "qdisc show dev eth0").contains("clsact"), "a qdisc with a foreign filter stays");
}
