//! Writers, the window in which they are measured, and what is checked when they have ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use paxos_demo::bench::under_load::WARM_UP;
use paxos_demo::measure::MachineCpu;
use paxos_demo::report::{Latency, round};
use paxos_demo::stop::Stop;
use paxos_demo::workload::{Control, Phase, latencies};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::ledger::{Ledger, PAGES, page};
use super::report::Run;
use super::{Measured, Service, Spec, VisitsError};

/// How long members that lag may take to have applied everything.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_GLANCE: Duration = Duration::from_millis(2);

/// What one writer found.
#[derive(Default)]
struct Written {
    ledger: Ledger,
    /// Nanoseconds until the answer, of writes that were answered within the window. A histogram for each writer would fill
    /// the CPU's caches while it is measured.
    latencies: Vec<u64>,
}

/// Writes to a group for a while.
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
    let window = watch(&control, Duration::from_secs_f64(spec.seconds), stop)?;

    let mut ledger = Ledger::default();
    let mut latency = latencies(&[]);
    for writer in runtime.block_on(writers.join_all()) {
        ledger.join(writer.ledger);
        writer.latencies.into_iter().for_each(|latency_ns| latency.saturating_record(latency_ns));
    }
    ledger.check();
    runtime.block_on(compare(&*service, spec.members, &mut ledger));
    Ok(Measured { run: report(spec, &window, &latency, ledger.problems.len()), ledger })
}

/// One writer, to its end.
async fn write(service: &impl Service, number: usize, pages: &[String], control: &Control) -> Written {
    let mut written = Written::default();
    // Each begins at another page.
    for page in (0..PAGES).cycle().skip(number % PAGES) {
        if control.phase() >= Phase::Drain {
            break;
        }
        let asked = Instant::now();
        match service.write(pages[page].clone()).await {
            Ok(count) => written.ledger.answered(page, count),
            Err(error) => {
                // Nobody knows whether it counts, so nothing that follows could be checked.
                written.ledger.problems.push(format!("a write failed: {error}"));
                break;
            }
        }
        if control.phase() == Phase::Measure {
            written.latencies.push(asked.elapsed().as_nanos() as u64);
        }
    }
    written
}

/// What the measured window took.
struct Window {
    seconds: f64,
    busy: Duration,
}

/// Warm-up, then the window between two readings.
fn watch(control: &Control, length: Duration, stop: &Stop) -> Result<Window, VisitsError> {
    let read = || {
        let cpu = MachineCpu::now()
            .map_err(|source| VisitsError::System { action: "read the machine's CPU time", source })?;
        Ok::<_, VisitsError>((Instant::now(), cpu))
    };
    let wait = |length| if stop.sleep(length) { Err(VisitsError::Interrupted) } else { Ok(()) };
    let measure = || {
        wait(WARM_UP)?;
        let (begin, before) = read()?;
        control.enter(Phase::Measure);
        wait(length)?;
        control.enter(Phase::Drain);
        let (end, after) = read()?;
        Ok(Window { seconds: (end - begin).as_secs_f64(), busy: after.since(before) })
    };
    let window = measure();
    control.enter(if window.is_ok() { Phase::Drain } else { Phase::Abort });
    window
}

/// Every member ends with the sums that the answers have.
async fn compare(service: &impl Service, members: usize, ledger: &mut Ledger) {
    let until = Instant::now() + CATCH_UP_TIMEOUT;
    for member in 0..members {
        for number in 0..PAGES {
            let expected = ledger.visits(number);
            loop {
                let count = service.count(member, &page(number)).await;
                if count == Ok(expected) {
                    break;
                }
                // Another number of visits stays wrong, too, but a lagging member may have a smaller one for a while.
                if Instant::now() > until {
                    let name = page(number);
                    ledger
                        .problems
                        .push(format!("member {member} counts {count:?} visits of {name}, not {expected}"));
                    break;
                }
                tokio::time::sleep(CATCH_UP_GLANCE).await;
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
        cpu_us_per_write: round(window.busy.as_secs_f64() * 1e6 / writes.max(1) as f64, 2),
    }
}
