//! The closed-loop writers, the measured window and the final checks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use paxos_demo::lab::bench::under_load::WARM_UP;
use paxos_demo::lab::measure::MachineCpu;
use paxos_demo::lab::report::{Latency, round};
use paxos_demo::lab::stop::Stop;
use paxos_demo::lab::workload::{Control, Phase, latencies};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::history::{History, PAGES, page};
use super::report::Run;
use super::{Measured, Service, Spec, VisitsError};

/// How long lagging members may take to apply all writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
struct WriterResult {
    history: History,
    /// Latencies in the measured window, in nanoseconds. A histogram per writer would pollute the CPU caches.
    latencies: Vec<u64>,
}

/// Runs the writers for `spec.seconds` after a warm-up, and checks the results.
pub(super) fn run<S: Service>(
    runtime: &Runtime,
    service: S,
    spec: &Spec,
    stop: &Stop,
) -> Result<Measured, VisitsError> {
    let (service, control) = (Arc::new(service), Arc::new(Control::default()));
    let pages: Arc<[String]> = (0..PAGES).map(page).collect();
    let mut writers = JoinSet::new();
    for number in 0..spec.writers {
        let (service, control, pages) = (Arc::clone(&service), Arc::clone(&control), Arc::clone(&pages));
        writers.spawn_on(async move { write(&*service, number, &pages, &control).await }, runtime.handle());
    }
    let window = measure_window(&control, Duration::from_secs_f64(spec.seconds), stop)?;

    let mut history = History::default();
    let mut latency = latencies(&[]);
    for writer in runtime.block_on(writers.join_all()) {
        history.merge(writer.history);
        writer.latencies.into_iter().for_each(|latency_ns| latency.saturating_record(latency_ns));
    }
    history.check();
    runtime.block_on(check_members(&*service, spec.members, &mut history));
    Ok(Measured { run: report(spec, &window, &latency, history.problems.len()), history })
}

/// Runs one writer until the load ends.
async fn write(service: &impl Service, number: usize, pages: &[String], control: &Control) -> WriterResult {
    let mut result = WriterResult::default();
    // Each writer starts at a different page.
    for page in (0..PAGES).cycle().skip(number % PAGES) {
        if control.phase() >= Phase::Drain {
            break;
        }
        let sent_at = Instant::now();
        match service.write(pages[page].clone()).await {
            Ok(count) => result.history.record(page, count),
            Err(error) => {
                // The write may or may not have been applied, so later counts cannot be checked.
                result.history.problems.push(format!("a write failed: {error}"));
                break;
            }
        }
        if control.phase() == Phase::Measure {
            result.latencies.push(sent_at.elapsed().as_nanos() as u64);
        }
    }
    result
}

/// The duration and CPU time of the measured window.
struct Window {
    seconds: f64,
    cpu_time: Duration,
}

/// Waits through the warm-up and the measured window, then stops the writers.
fn measure_window(control: &Control, length: Duration, stop: &Stop) -> Result<Window, VisitsError> {
    let read = || {
        let cpu = MachineCpu::now()
            .map_err(|source| VisitsError::System { action: "read the machine's CPU time", source })?;
        Ok::<_, VisitsError>((Instant::now(), cpu))
    };
    let wait = |length| if stop.sleep(length) { Err(VisitsError::Interrupted) } else { Ok(()) };
    let measure = || {
        wait(WARM_UP)?;
        let (start, before) = read()?;
        control.enter(Phase::Measure);
        wait(length)?;
        control.enter(Phase::Drain);
        let (end, after) = read()?;
        Ok(Window { seconds: (end - start).as_secs_f64(), cpu_time: after.since(before) })
    };
    let window = measure();
    control.enter(if window.is_ok() { Phase::Drain } else { Phase::Abort });
    window
}

/// Waits until every member's counts match the responses.
async fn check_members(service: &impl Service, members: usize, history: &mut History) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    for member in 0..members {
        for number in 0..PAGES {
            let expected = history.visits(number);
            loop {
                let count = service.count(member, &page(number)).await;
                if count == Ok(expected) {
                    break;
                }
                if Instant::now() > deadline {
                    let name = page(number);
                    history
                        .problems
                        .push(format!("member {member} counts {count:?} visits of {name}, not {expected}"));
                    break;
                }
                tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            }
        }
    }
}

fn report(spec: &Spec, window: &Window, latency: &Histogram<u64>, errors: usize) -> Run {
    let writes = latency.len();
    Run {
        system: spec.system,
        members: spec.members,
        writers: spec.writers,
        at: spec.at,
        repeat: spec.repeat,
        seconds: round(window.seconds, 3),
        writes,
        errors: errors as u64,
        writes_per_second: round(writes as f64 / window.seconds, 1),
        latency_us: Latency::of(latency),
        cpu_us_per_write: round(window.cpu_time.as_secs_f64() * 1e6 / writes.max(1) as f64, 2),
    }
}
