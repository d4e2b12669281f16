//! The `regroup` command: measures client latency while a group grows from three voters to five, and then
//! shrinks back to three by demoting a follower and the leader.
//!
//! The baseline is a group with five fixed voters, which gets the same load in alternating windows.

use std::io;
use std::time::Duration;

use electrode_replica::Membership;

use super::bench::progress::Progress;
use super::bench::table::{format_rounded, format_thousands, table};
use super::cluster::{Cluster, Spec};
use super::half_load::{HalfLoad, Window};
use super::report::{Latency, median};
use super::workload::Load;
use crate::lab::args::RegroupArgs;
use crate::lab::error::BenchError;
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use electrode_replica::RoleName;

const MEMBERS: usize = 5;
const LEARNERS: usize = 2;
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

fn failed(source: impl std::error::Error + Send + Sync + 'static) -> BenchError {
    BenchError::System { action: "change the voters", source: io::Error::other(source) }
}

/// Runs the measurement and returns the exit code.
pub fn run(args: &RegroupArgs, stop: &Stop) -> Result<u8, BenchError> {
    runner::run(1 + 2 * usize::from(args.repeat), None, |progress| measure(args, stop, progress))
}

fn measure(args: &RegroupArgs, stop: &Stop, progress: &mut Progress) -> Result<Results, BenchError> {
    let spec = Spec::of(MEMBERS, &args.group).map_err(BenchError::system("locate this executable"))?;
    let mut changing = Cluster::start(Spec { learners: LEARNERS, ..spec.clone() }, stop)?;
    let mut steady = Cluster::start(spec, stop)?;
    let config = changing.config();
    let members = match changing.fabric() {
        Some(fabric) => fabric.host(0).netns().run(|| Membership::connect(config)).map_err(failed)?,
        None => Membership::connect(config),
    };
    let mut members = members.map_err(failed)?.timeout(CHANGE_TIMEOUT);

    let duration = Duration::from_secs_f64(args.seconds);
    let mut half_load =
        HalfLoad::calibrate(&mut steady, Load::closed(args.clients, 64), duration, stop, progress)?;
    let (mut pairs, mut errors) = (Vec::new(), 0);
    for _ in 0..args.repeat {
        let baseline = half_load.measure_baseline(&mut steady, duration)?;
        let ((), changed) =
            half_load.measure_during(&mut changing, |window| change(&mut members, window, duration))?;
        errors += baseline.errors + changed.errors;
        pairs.push([baseline, changed].map(|outcome| Latency::of(&outcome.latency)));
    }
    let rate = format_thousands(half_load.rate());

    let ratio = |[baseline, changed]: &[Latency; 2]| changed.p99 / baseline.p99.max(0.1);
    let row = |pair @ [baseline, changed]: &[Latency; 2]| {
        let times = [baseline.p50, changed.p50, baseline.max, changed.max, baseline.p99, changed.p99]
            .map(format_rounded);
        times.into_iter().chain([format!("x{:.2}", ratio(pair))]).collect()
    };
    let header =
        ["p50, 5 voters, us", "changing", "max, 5 voters", "changing", "p99, 5 voters", "changing", ""];
    let table = table(header, 7, pairs.iter().map(row).collect());
    let median = median(&pairs.iter().map(ratio).collect::<Vec<_>>()).unwrap_or_default();
    let text = format!(
        "{table}\nFour membership changes per {} s, at {rate} requests/s: median p99 ratio x{median:.2}, {errors} errors.",
        args.seconds
    );
    Ok(Results { text, errors: runner::bad_responses(errors), ..Results::default() })
}

/// Promotes two learners and demotes two voters, spread evenly over the window.
fn change(
    members: &mut Membership,
    window: &mut Window<'_, '_>,
    duration: Duration,
) -> Result<(), BenchError> {
    let list = members.list().map_err(failed)?;
    let (mut voters, learners): (Vec<usize>, _) = (0..MEMBERS).partition(|id| list[*id].votes);
    let statuses = window.poll()?;
    voters.sort_by_key(|id| {
        statuses[*id].as_ref().is_none_or(|status| status.replica.role != RoleName::Leader)
    });
    // Demote a follower first, then the leader.
    voters.swap(0, 1);
    for (step, id) in (1..=4).zip(learners.iter().chain(&voters)) {
        let change = if learners.contains(id) { members.promote(*id) } else { members.demote(*id) };
        change.map_err(failed)?;
        window.until(duration * step / 4)?;
    }
    Ok(())
}
