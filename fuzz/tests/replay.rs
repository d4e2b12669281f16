//! Replays the stored corpus, regressions and seeds of every target.

use electrode_fuzz::{ALL, Target, corpus};

fn replay(target: &Target) {
    let inputs = corpus::read(target.name).unwrap();
    assert!(inputs.len() >= 10, "{}: a corpus of {}", target.name, inputs.len());
    for (line, input) in inputs.iter().enumerate() {
        run(target, input, &format!("line {} of the corpus", line + 1));
    }
    for (path, input) in corpus::files(&corpus::regressions(target.name)).unwrap() {
        run(target, &input, &path.display().to_string());
    }
    for (number, input) in (target.seeds)().iter().enumerate() {
        run(target, input, &format!("seed {number}"));
    }
}

fn run(target: &Target, input: &[u8], label: &str) {
    if let Err(panic) = std::panic::catch_unwind(|| (target.run)(input)) {
        eprintln!("{}: {label}: {}", target.name, input.escape_ascii());
        std::panic::resume_unwind(panic);
    }
}

macro_rules! replay {
    ($($name:ident),*) => {
        $(#[test]
        fn $name() {
            replay(electrode_fuzz::targets::find(stringify!($name)).unwrap());
        })*

        #[test]
        fn every_target_is_replayed() {
            assert_eq!([$(stringify!($name)),*], ALL.map(|target| target.name));
        }
    };
}

replay!(
    journal,
    transport,
    resp,
    cluster_config,
    wal,
    batch,
    frame,
    snapshot,
    peer_message,
    client_message,
    wire
);

/// A file without a target would never be replayed.
#[test]
fn every_file_has_its_target() {
    let crate_dir = corpus::crate_dir();
    for (dir, suffix) in [("corpus", ".txt"), ("regressions", "")] {
        for entry in std::fs::read_dir(crate_dir.join(dir)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let target = name.strip_suffix(suffix).unwrap_or_else(|| panic!("{dir}/{name}"));
            assert!(electrode_fuzz::targets::find(target).is_some() || name == "README.md", "{dir}/{name}");
        }
    }
}
