//! Runs a seed with the store's workload.

use fastrand::Rng;

use super::expiry::is_expiry_seed;
use super::workload::StoreWorkload;
use electrode_replica::internal::simulate;
use electrode_replica::internal::simulate::{FaultProfile, MS, Outcome, Programs, Setting, Violation};

/// Runs one seed.
pub fn run_seed(seed: u64, setting: &Setting) -> Outcome {
    match setting.programs {
        Programs::Compare => compare(seed, setting),
        _ => run_schedule(seed, 0, setting),
    }
}

/// Runs one simulation. `seed` selects the fault profile, and `schedule` varies all later random choices and the leases.
/// Schedule 0 is the normal run of that seed.
pub(super) fn run_schedule(seed: u64, schedule: u64, setting: &Setting) -> Outcome {
    let mut rng = Rng::with_seed(seed);
    let mut faults = FaultProfile::draw(&mut rng, setting.replicas, setting.durability);
    let rng = Rng::with_seed(rng.get_seed() ^ schedule);
    if schedule > 0 {
        faults.leases = faults.draw_leases(&mut rng.clone());
    }
    // In some seeds, requests and view changes arrive while the state machine is busy.
    let job_ns_max = (seed % 16 == 2).then_some(20 * MS);
    // In others, the network drops some kinds of the programs' packets, from some hosts or from all.
    let mut hosts = Rng::with_seed(!seed);
    let vanishing =
        [(); 4].map(|()| if seed % 7 == 4 { [0, hosts.u32(..), u32::MAX][hosts.usize(..3)] } else { 0 });
    let faults = FaultProfile { expiry: is_expiry_seed(seed), job_ns_max, vanishing, ..faults };
    run_with_faults(faults, rng, seed, setting)
}

/// Runs a seed with the caller's fault profile.
pub(super) fn run_with_faults(mut faults: FaultProfile, rng: Rng, seed: u64, setting: &Setting) -> Outcome {
    let workload = Box::new(StoreWorkload::new(seed, &mut faults));
    simulate::run_workload(faults, rng, seed, setting, workload)
}

/// Runs a seed twice: with the Rust model of the eBPF programs, and with their real bytecode. Returns the
/// bytecode's outcome, with a violation if the runs differ.
fn compare(seed: u64, setting: &Setting) -> Outcome {
    let run = |programs, trace| run_schedule(seed, 0, &Setting { programs, trace, ..*setting });
    // `Whole` runs each modelled program atomically, like the bytecode.
    let (model, mut bytecode) = (run(Programs::Whole, setting.trace), run(Programs::Bytecode, setting.trace));
    if is_same(&model, &bytecode) {
        return bytecode;
    }
    let lines = if setting.trace {
        (model.lines, bytecode.lines.clone())
    } else {
        (run(Programs::Whole, true).lines, run(Programs::Bytecode, true).lines)
    };
    let what = first_difference(&lines.0, &lines.1);
    bytecode.violation = Some(Violation::new("differs", 0, what));
    bytecode
}

/// Returns whether two runs were identical. The trace hash covers all events, frames, verdicts, counters and
/// memory; the other fields are totals over the run.
fn is_same(a: &Outcome, b: &Outcome) -> bool {
    let key =
        |run: &Outcome| (run.trace_hash, run.events, run.ops, run.answers, run.virtual_ns, run.coverage);
    key(a) == key(b) && a.verdicts == b.verdicts && a.violation == b.violation
}

/// Describes the first line in which two traces differ.
fn first_difference(model: &[String], bytecode: &[String]) -> String {
    let same = model.iter().zip(bytecode).take_while(|(a, b)| a == b).count();
    let line = |lines: &[String]| lines.get(same).cloned().unwrap_or_else(|| "nothing more".into());
    format!("line {}:\n     model: {}\n  bytecode: {}", same + 1, line(model), line(bytecode))
}
