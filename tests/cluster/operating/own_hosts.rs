//! The section "Measure your own hosts" of docs/performance.md.

use paxos_demo::lab::load::report::LoadReport;

use super::*;

const GENERATOR: usize = HOSTS;

/// Returns the commands of a numbered step.
fn step(number: usize) -> String {
    blocks(&page("performance.md"), "Measure your own hosts", "sh").remove(number - 1)
}

/// Follows the first two steps. `edit` can change a host's command lines for its replicas.
fn start_groups(hosts: &mut Hosts, edit: fn(usize, &str) -> String) -> Vec<KillOnDrop> {
    hosts.prepare();
    hosts.run(0, &format!("cp cluster.toml clients.toml ../{GENERATOR}"));
    for host in 0..=GENERATOR {
        step(1).lines().for_each(|line| drop(hosts.run(host, line)));
    }
    let mut replicas = Vec::new();
    for host in 0..HOSTS {
        for line in step(2).lines() {
            let mut command = hosts.command(host, &edit(host, line.trim_end_matches('&')));
            replicas.push(KillOnDrop(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()));
        }
    }
    replicas
}

/// Follows the third step with fewer and shorter runs, and returns its output.
fn measure(hosts: &Hosts, rounds: usize, clients: &str) -> String {
    let mut script = step(3);
    let seq = format!("seq {rounds}");
    for (long, short) in [("seq 15", &*seq), ("1,16,64,256", clients), ("--seconds 2", "--seconds 0.1")] {
        assert!(script.contains(long), "{script}");
        script = script.replace(long, short);
    }
    std::fs::write(hosts.dir(GENERATOR).join("measure"), script).unwrap();
    let output = all_output(&hosts.command(GENERATOR, "sh measure").output().unwrap());
    // On a busy machine, so short a window can be stretched or stay empty. Neither may decide the test.
    assert_eq!(output.matches("error:").count(), output.matches("error: no request").count(), "{output}");
    for name in (1..=rounds).flat_map(|round| ["udp", "ebpf"].map(|name| format!("{name}-{round}.json"))) {
        let path = hosts.dir(GENERATOR).join(name);
        let mut load = LoadReport::from_json(&std::fs::read_to_string(&path).expect(&output)).unwrap();
        for run in &mut load.report.runs {
            run.seconds = 0.1;
            if run.requests == 0 {
                (run.requests, run.throughput_rps) = (1, 10.0);
                (run.latency_us.p50, run.latency_us.p99) = (1e5, 1e5);
            }
        }
        std::fs::write(path, load.to_json()).unwrap();
    }
    output
}

#[test]
fn procedure_ends_in_one_table_and_one_chart() {
    require_root!();
    let mut hosts = Hosts::new(HOSTS + 1);
    let _replicas = start_groups(&mut hosts, |_, line| line.to_owned());
    let log = measure(&hosts, 2, "1,4");
    let output = succeed(&mut hosts.command(GENERATOR, &step(4)));
    assert_eq!(stderr(&output), "", "{log}");

    let text = stdout(&output);
    assert_eq!(text.matches("no client GSO, durability memory").count(), 1, "{text}");
    let rows = text.lines().filter(|line| line.starts_with('│')).skip(1);
    let summarise = |row: &str| {
        let cells: Vec<_> = row.split(['│', '┆']).map(str::trim).collect();
        let [_, clients, backend, _, _, _, pairs, ..] = cells[..] else { panic!("{text}") };
        format!("{clients},{backend},{pairs},{} ratios", row.matches(" x").count())
    };
    let expected = ["1,udp,,0 ratios", "1,ebpf,2,3 ratios", "4,udp,,0 ratios", "4,ebpf,2,3 ratios"];
    assert_eq!(rows.map(summarise).collect::<Vec<_>>(), expected, "{text}");

    assert_eq!(hosts.run(GENERATOR, "ls charts"), "latency-throughput-3.svg\n");
    let chart = hosts.run(GENERATOR, "cat charts/latency-throughput-3.svg");
    assert!(chart.contains("udp p50") && chart.contains("ebpf p50"), "{chart}");
}

#[test]
fn group_with_a_udp_member_does_not_count_as_ebpf() {
    require_root!();
    let mut hosts = Hosts::new(HOSTS + 1);
    let _replicas = start_groups(&mut hosts, |host, line| match host {
        2 => line.replace("--backend ebpf", "--backend udp"),
        _ => line.to_owned(),
    });
    let log = measure(&hosts, 1, "1");
    assert!(log.contains("reported as `mixed`: replica"), "{log}");
    let output = hosts.command(GENERATOR, &step(4)).output().unwrap();
    assert_exit(&output, 0, "ebpf-1.json: the ratios omit runs in which the group mixed backends");
    assert!(!stdout(&output).contains("ebpf"), "{output:?}");
}
