//! Scripted protocol scenarios (`tests/simulation/scenarios/*.txt`). Each must pass, and must fail with the planted bug that it names.

use std::fs;
use std::path::{Path, PathBuf};

use electrode_replica::internal::core::{PlantedBug, PlantedBugs};
use electrode_testkit::by_tier;
use paxos_demo::simulate::scenario::Scenario;

fn scenarios() -> Vec<(String, Scenario)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("simulation/scenarios");
    let entries = fs::read_dir(&folder).expect("the scenario directory");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "txt"));
    paths.sort();
    let only = std::env::var("SCENARIO").unwrap_or_default();
    let named = paths.into_iter().map(|path| {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        let text = fs::read_to_string(&path).expect("a readable scenario");
        let scenario = Scenario::parse(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        (name, scenario)
    });
    named.filter(|(name, _)| name.starts_with(&only)).collect()
}

#[test]
fn every_known_defect_has_scenario() {
    // The known defects of the Electrode paper's code (A) and of the Viewstamped Replication implementation
    // that it builds on (B). `paxos-demo simulate --plant list` describes them.
    let defects = "A1 A2 A3 A4 A5 A6 A7 A8 A9 A11 A17 B1 B2 B3 B4".split(' ');
    let defects: Vec<PlantedBug> = defects.map(|id| id.parse().unwrap()).collect();
    let covered: Vec<_> = scenarios().iter().map(|(_, scenario)| scenario.planted_bug()).collect();
    let required = defects.iter().chain(PlantedBug::ALL.iter().filter(|bug| bug.needs_scenario()));
    let missing: Vec<_> = required.filter(|bug| !covered.contains(bug)).collect();
    assert!(missing.is_empty() || std::env::var_os("SCENARIO").is_some(), "no scenario covers {missing:?}");
}

/// Asserts that every scenario fails if `with_bug` is set, and passes otherwise. Reports all unexpected results.
fn run_all(with_bug: bool) {
    let mut unexpected = Vec::new();
    for (name, scenario) in scenarios() {
        // Seeds vary only how long processes take to wake up.
        for seed in 0..by_tier(2, 8) {
            let outcome =
                scenario.run(seed, if with_bug { scenario.planted_bug().into() } else { PlantedBugs::NONE });
            let result = outcome.failure.as_ref().map_or("passes".to_owned(), ToString::to_string);
            println!("{name}, seed {seed}: {result}");
            if outcome.failure.is_some() != with_bug {
                println!("{}", outcome.trace.join("\n"));
                unexpected.push(format!("{name}, seed {seed}: {result}"));
                break;
            }
        }
    }
    let hint = "`SCENARIO=a1 cargo test --test simulation scenarios` runs one";
    assert!(unexpected.is_empty(), "{}\n({hint})", unexpected.join("\n"));
}

#[test]
fn every_scenario_passes() {
    run_all(false);
}

#[test]
fn every_scenario_fails_with_its_bug() {
    run_all(true);
}

/// Covers every partial partition of five members, including stars and chains.
#[test]
fn group_serves_if_any_member_reaches_quorum() {
    let links: Vec<_> = (0..5).flat_map(|a| (0..a).map(move |b| [a, b])).collect();
    let mut failures = Vec::new();
    // `set` is a bitmask of the cut links. The default test tier samples the masks with an odd step, so that
    // every link is cut in some samples and intact in others.
    for set in (0..1_u64 << links.len()).step_by(by_tier(13, 1)) {
        let cut: Vec<_> =
            links.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1).map(|(_, link)| link).collect();
        let reaches_quorum = |member| cut.iter().filter(|link| link.contains(&member)).count() <= 2;
        let expected = if (0..5).any(reaches_quorum) { "answered" } else { "open" };
        let drops: String = cut.iter().map(|[a, b]| format!("drop {a} -> {b}\ndrop {b} -> {a}\n")).collect();
        // Write twice, because the group must stay available.
        let writes = ["b", "c"].map(|name| {
            let others: String = (1..5).map(|member| format!("retry {member} {name}\n")).collect();
            format!("propose 0 {name}\n{others}tick 70\nexpect {name} {expected}\n")
        });
        // The syntax requires the ID of a planted bug, but this run enables none.
        let text =
            format!("plant: P1\nreplicas 5\npropose 0 a\ntick 20\n{drops}tick 1000\n{}", writes.concat());
        let outcome = Scenario::parse(&text).unwrap().run(set, PlantedBugs::NONE);
        failures.extend(outcome.failure.map(|failure| format!("without {cut:?}: {failure}")));
    }
    assert!(failures.is_empty(), "{} partitions failed:\n{}", failures.len(), failures.join("\n"));
}
