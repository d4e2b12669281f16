//! Protocol stories (`tests/scripts/*.txt`): each holds as it stands, and is spoiled by the bug that it names.

use std::fs;
use std::path::{Path, PathBuf};

use electrode_testkit::by_tier;
use paxos_demo::plant::{Plant, Plants};
use paxos_demo::simulate::story::{Story, Told};

/// A story holds however long processes take to wake up, which is all that a seed decides.
fn seeds() -> u64 {
    by_tier(2, 8)
}

fn stories() -> Vec<(String, Story)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let entries = fs::read_dir(&folder).expect("the folder of stories");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "txt"));
    paths.sort();
    let only = std::env::var("STORY").unwrap_or_default();
    let named = paths.into_iter().map(|path| {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        let text = fs::read_to_string(&path).expect("a readable story");
        let story = Story::parse(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        (name, story)
    });
    named.filter(|(name, _)| name.starts_with(&only)).collect()
}

/// The defects that were known before any code was written, in the artifact and in the VR that it builds on.
const DEFECTS: [Plant; 15] = [
    Plant::A1,
    Plant::A2,
    Plant::A3,
    Plant::A4,
    Plant::A5,
    Plant::A6,
    Plant::A7,
    Plant::A8,
    Plant::A9,
    Plant::A11,
    Plant::A17,
    Plant::B1,
    Plant::B2,
    Plant::B3,
    Plant::B4,
];

#[test]
fn every_defect_has_its_story() {
    let told: Vec<_> = stories().iter().map(|(_, story)| story.plant()).collect();
    // The simulator restores no backups, so a test of the core exposes R1.
    let defects =
        DEFECTS.iter().chain(Plant::ALL.iter().filter(|plant| plant.needs_story() && **plant != Plant::R1));
    let missing: Vec<_> = defects.filter(|defect| !told.contains(defect)).collect();
    assert!(missing.is_empty() || std::env::var_os("STORY").is_some(), "no story tells {missing:?}");
}

/// What a reader of a failure needs: the lines that were told, and all that happened.
fn show(told: &Told) -> String {
    told.trace.join("\n")
}

/// Fails at the end, so that one run names every story that went wrong.
fn fail_if_any(wrong: &[String]) {
    assert!(
        wrong.is_empty(),
        "{}\n(`STORY=a1 cargo test --test simulation stories` tells one)",
        wrong.join("\n")
    );
}

#[test]
fn every_story_holds() {
    let mut wrong = Vec::new();
    for (name, story) in stories() {
        for seed in 0..seeds() {
            let told = story.tell(seed, Plants::NONE);
            if let Some(spoiled) = &told.spoiled {
                println!("{name}, seed {seed}:\n{}", show(&told));
                wrong.push(format!("{name}, seed {seed}: {spoiled}"));
                break;
            }
        }
    }
    fail_if_any(&wrong);
}

#[test]
fn every_story_is_spoiled_by_its_bug() {
    let mut wrong = Vec::new();
    for (name, story) in stories() {
        for seed in 0..seeds() {
            let told = story.tell(seed, story.plant().into());
            match &told.spoiled {
                Some(spoiled) if seed == 0 => println!("{name}: {spoiled}"),
                Some(_) => {}
                None => {
                    println!("{name}, seed {seed}:\n{}", show(&told));
                    wrong.push(format!("{name}, seed {seed}: holds although {} is planted", story.plant()));
                    break;
                }
            }
        }
    }
    fail_if_any(&wrong);
}

/// Every way in which links between five members can be cut: stars, chains, a leader that loses all but one.
#[test]
fn whoever_reaches_a_quorum_serves() {
    let links: Vec<_> = (0..5).flat_map(|a| (0..a).map(move |b| [a, b])).collect();
    let mut wrong = Vec::new();
    // An odd step samples every link both cut and whole.
    for set in (0..1_u64 << links.len()).step_by(by_tier(13, 1)) {
        let cut: Vec<_> =
            links.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1).map(|(_, link)| link).collect();
        let reaches_two = |member| cut.iter().filter(|link| link.contains(&member)).count() <= 2;
        let fate = if (0..5).any(reaches_two) { "answered" } else { "open" };
        let drops: String = cut.iter().map(|[a, b]| format!("drop {a} -> {b}\ndrop {b} -> {a}\n")).collect();
        // Twice, for it has to last.
        let asks = ["b", "c"].map(|name| {
            let others: String = (1..5).map(|member| format!("retry {member} {name}\n")).collect();
            format!("propose 0 {name}\n{others}tick 70\nexpect {name} {fate}\n")
        });
        let text =
            format!("plant: P1\nreplicas 5\npropose 0 a\ntick 20\n{drops}tick 1000\n{}", asks.concat());
        let told = Story::parse(&text).unwrap().tell(set, Plants::NONE);
        wrong.extend(told.spoiled.map(|spoiled| format!("without {cut:?}: {spoiled}")));
    }
    assert!(wrong.is_empty(), "{} of them:\n{}", wrong.len(), wrong.join("\n"));
}
