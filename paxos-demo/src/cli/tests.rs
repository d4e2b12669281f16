//! Tests of command-line parsing.

use super::*;
use crate::exit::EXIT_USAGE;
use crate::lab::report::Batch;
use clap::CommandFactory;
use electrode_replica::Batching;
use electrode_replica::internal::config::OffloadChoice;
use std::path::Path;

fn parse(line: &str) -> Result<Invocation, clap::Error> {
    Invocation::try_parse_from(std::iter::once("paxos-demo").chain(line.split_whitespace()))
}

#[test]
fn definition_is_consistent() {
    program().debug_assert();
    electrode_server::cli::Command::command().debug_assert();
}

#[test]
fn help_explains_key_rotation() {
    let mut cli = program();
    let help = cli.find_subcommand_mut("key").unwrap().render_long_help().to_string();
    assert!(help.contains("key add FILE") && help.contains("drop_key"), "{help}");
}

#[test]
fn documented_command_lines_parse() {
    for line in [
        "replica --config cluster.toml --id 2 --backend ebpf --interface eth0 --hook xdp-generic \
         --resp 127.0.0.1:7000 --metrics 127.0.0.1:9000 --data-dir /tmp/d --durability memory",
        "check cluster.toml",
        "client --config cluster.toml get k",
        "client --config cluster.toml put k v",
        "client --config cluster.toml delete k",
        "stop --config cluster.toml --id 2 --netns /proc/1/ns/net --force",
        "cluster --replicas 5 --backend udp --durability memory --ready-file f --restart-after-ms 100 \
         --authenticated",
        "cluster --rolling-restart --data-dir d",
        "demo --replicas 5 --seconds 1 --backend auto --json f",
        "soak --replicas 5 --clients 64 --seconds 600 --backend ebpf --batch auto --authentication on --json f",
        "groups --groups 1,2,4,8 --leaders together,spread --backends udp,ebpf --repeat 5 --json f",
        "key new k.toml",
        "key send k.toml 2",
        "failover --replicas 5 --kills 100 --backend udp --leader-timeout-ms 200 --json f",
    ] {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    let line = "bench --replicas 3,5,7 --backends udp,ebpf,udp-sendto,udp-multicast --clients 1,16 --batch 1,auto \
                --payload-bytes 64 --seconds 5 --repeat 5 --offloads broadcast,fast-ack,quorum --hook tc \
                --durability memory --authentication off,on --json f --plot d";
    let Ok(Invocation::Experiment(experiment)) = parse(line) else { panic!("cannot parse {line}") };
    let Experiment::Bench { args: bench, .. } = *experiment else { panic!("{line}") };
    assert_eq!(bench.replicas, [3, 5, 7]);
    assert_eq!(bench.clients, [1, 16]);
    assert_eq!(bench.batch, [Batch(Batching::One), Batch(Batching::Auto)]);
    assert_eq!(bench.backends.len(), 4);
    assert_eq!(bench.fast_path.offloads, Some(OffloadChoice::ALL));
}

#[test]
fn client_options_may_precede_or_follow_request() {
    for line in [
        "--config c --timeout-ms 70 --netns n status --wait safe",
        "status --wait safe --timeout-ms 70 --netns n --config c",
    ] {
        let parsed = parse(&format!("client {line}"));
        let Ok(Invocation::Admin(AdminCommand::Client(client))) = parsed else {
            panic!("{line}: {parsed:?}")
        };
        assert_eq!((client.timeout_ms, client.netns.as_deref()), (Some(70), Some(Path::new("n"))));
        assert_eq!(client.config, Path::new("c"));
    }
    let Ok(Invocation::Admin(AdminCommand::Client(client))) = parse("client get k") else {
        panic!("--config has a default")
    };
    assert_eq!(client.config, Path::new("cluster.toml"));
}

#[test]
fn systemd_unit_parses_and_allows_graceful_stop() {
    let unit = include_str!("../../systemd/electrode@.service").replace("\\\n", "").replace("%i", "2");
    let value =
        |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect(key);
    let (_, line) = value("ExecStart").split_once(' ').unwrap();
    for first_start in ["", "--bootstrap"] {
        let Ok(Invocation::Replica { replica, .. }) = parse(&line.replace("$FIRST_START", first_start))
        else {
            panic!("{line}")
        };
        assert_eq!((replica.id, replica.bootstrap), (2, !first_start.is_empty()));
    }
    let stop_time = crate::server::signals::STOP_TIMEOUT + crate::server::signals::DRAIN_TIMEOUT;
    assert!(value("TimeoutStopSec").parse::<u64>().unwrap() > stop_time.as_secs());
}

#[test]
fn usage_errors_exit_with_code_2() {
    for line in [
        "",
        "replica --config c",
        "replica --config c --id 300",
        "replica --config c --id 0 --backend tcp",
        "client --config c",
        "cluster --replicas 0",
        "cluster --replicas 33",
        "cluster --rolling-restart",
        "cluster --rolling-restart --data-dir d --replicas 3",
        "bench --replicas 3,x",
        "bench --batch 2",
        "bench --clients 0",
        "bench --seconds 0",
        "bench --offloads quorum,foo",
        "demo --seconds nan",
        "bench --repeat 0",
        "soak --backend udp-multicast",
        "groups --groups 0",
        "groups --leaders nowhere",
        "bench --authentication maybe",
        "key send k.toml",
        "failover --replicas 2",
        "failover --kills 0",
    ] {
        let error = parse(line).expect_err(line);
        assert_eq!(error.exit_code(), i32::from(EXIT_USAGE), "{line}");
    }
}
