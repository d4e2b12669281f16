//! `paxos-demo regroup`: what clients notice while three voters become five, and then three without the one that led. A group that
//! always had five gets the same load in turns with it.

use std::io;
use std::time::Duration;

use electrode_replica::Membership;

use super::bench::BenchError;
use super::bench::progress::Progress;
use super::bench::table::{grouped, short, table};
use super::cluster::{Cluster, Spec};
use super::half_load::{HalfLoad, Window};
use super::report::{Latency, median};
use super::workload::Load;
use crate::cli::RegroupArgs;
use crate::cli::stop::Stop;
use crate::lab::runner::{self, Results};
use crate::status::RoleName;

const MEMBERS: usize = 5;
const WITHOUT_VOTE: usize = 2;
/// A change that needs longer does not happen.
const PATIENCE: Duration = Duration::from_secs(30);

fn failed(source: impl std::error::Error + Send + Sync + 'static) -> BenchError {
    BenchError::System { action: "change the voters", source: io::Error::other(source) }
}

/// Runs it and returns the exit code.
pub fn run(args: &RegroupArgs, stop: &Stop) -> Result<u8, BenchError> {
    runner::run(1 + 2 * usize::from(args.repeat), None, |progress| measure(args, stop, progress))
}

fn measure(args: &RegroupArgs, stop: &Stop, progress: &mut Progress) -> Result<Results, BenchError> {
    let spec = Spec::of(MEMBERS, &args.group).map_err(BenchError::system("locate this executable"))?;
    let mut changing = Cluster::start(Spec { observers: WITHOUT_VOTE, ..spec.clone() }, stop)?;
    let mut steady = Cluster::start(spec, stop)?;
    let config = changing.config();
    let members = match changing.fabric() {
        Some(fabric) => fabric.host(0).netns().run(|| Membership::connect(config)).map_err(failed)?,
        None => Membership::connect(config),
    };
    let mut members = members.map_err(failed)?.timeout(PATIENCE);

    let length = Duration::from_secs_f64(args.seconds);
    let mut half = HalfLoad::find(&mut steady, Load::closed(args.clients, 64), length, stop, progress)?;
    let (mut pairs, mut errors) = (Vec::new(), 0);
    for _ in 0..args.repeat {
        let calm = half.undisturbed(&mut steady, length)?;
        let ((), changed) = half.during(&mut changing, |window| change(&mut members, window, length))?;
        errors += calm.errors + changed.errors;
        pairs.push([calm, changed].map(|outcome| Latency::of(&outcome.latency)));
    }
    let rate = grouped(half.rate());

    let ratio = |[calm, changed]: &[Latency; 2]| changed.p99 / calm.p99.max(0.1);
    let row = |pair @ [calm, changed]: &[Latency; 2]| {
        let times = [calm.p50, changed.p50, calm.max, changed.max, calm.p99, changed.p99].map(short);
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

/// The four changes, spread over a window.
fn change(members: &mut Membership, window: &mut Window<'_, '_>, length: Duration) -> Result<(), BenchError> {
    let list = members.list().map_err(failed)?;
    let (mut voters, newcomers): (Vec<usize>, _) = (0..MEMBERS).partition(|id| list[*id].votes);
    let statuses = window.look()?;
    voters.sort_by_key(|id| {
        statuses[*id].as_ref().is_none_or(|status| status.replica.role != RoleName::Leader)
    });
    // A follower, then the leader.
    voters.swap(0, 1);
    for (step, id) in (1..=4).zip(newcomers.iter().chain(&voters)) {
        let change = if newcomers.contains(id) { members.add(*id) } else { members.remove(*id) };
        change.map_err(failed)?;
        window.until(length * step / 4)?;
    }
    Ok(())
}
