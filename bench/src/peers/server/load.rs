//! A single-threaded closed-loop load generator. It sends the same requests and makes the same checks as
//! Electrode's load generator ([`paxos_demo::lab::workload::model`]).

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use electrode_store::session::random_id;
use hdrhistogram::Histogram;
use paxos_demo::lab::workload::model::Model;
use paxos_demo::lab::workload::{BusyPoll, Control, Phase, Unanswered};
use tokio::task::LocalSet;

use super::{ClientError, RunParams, Server, runtime};

/// The upper bound of the latency histogram.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// How many error descriptions are kept. All errors are counted.
const ERROR_SAMPLES: usize = 8;

/// The results of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Requests completed in the measured window.
    pub requests: u64,
    /// Length of that window.
    pub seconds: f64,
    /// Responses checked in the whole run.
    pub checked: u64,
    /// Wrong and missing responses in the whole run.
    pub errors: u64,
    /// Descriptions of the first errors.
    pub error_samples: Vec<String>,
    /// Request latencies in the window, in nanoseconds.
    pub latency: Histogram<u64>,
}

/// State shared by all sessions.
struct Run {
    control: Arc<Control>,
    phase: Cell<Phase>,
    window_start: Cell<Option<Instant>>,
    /// The send time of each session's outstanding request.
    sent_at: RefCell<Vec<Option<Instant>>>,
    outcome: RefCell<Outcome>,
}

/// Runs the load until `control` ends it. Call this in the clients' namespace.
pub fn run<S: Server>(
    leader: IpAddr,
    params: &RunParams,
    control: Arc<Control>,
) -> Result<Outcome, ClientError> {
    let latency =
        Histogram::new_with_bounds(1, LATENCY_MAX.as_nanos() as u64, 3).expect("constant bounds are valid");
    let outcome =
        Outcome { requests: 0, seconds: 0.0, checked: 0, errors: 0, error_samples: Vec::new(), latency };
    let run = Rc::new(Run {
        control,
        phase: Cell::new(Phase::WarmUp),
        window_start: Cell::new(None),
        sent_at: RefCell::new(vec![None; params.clients]),
        outcome: RefCell::new(outcome),
    });
    let scope = LocalSet::new();
    scope.block_on(&runtime()?, async {
        let clients = S::connect(leader, params.clients).await?;
        // With one task per session, a response wakes only its own session.
        let sessions: Vec<_> = clients
            .into_iter()
            .enumerate()
            .map(|(number, client)| {
                let (run, params) = (Rc::clone(&run), *params);
                tokio::task::spawn_local(async move { run.session::<S>(number, client, params).await })
            })
            .collect();
        for session in sessions {
            if let Err(panic) = session.await {
                std::panic::resume_unwind(panic.into_panic());
            }
        }
        Ok::<_, ClientError>(())
    })?;
    drop(scope);
    let Ok(run) = Rc::try_unwrap(run) else { unreachable!("all sessions have ended") };
    Ok(run.outcome.into_inner())
}

impl Run {
    /// Runs one session until the load ends.
    async fn session<S: Server>(&self, number: usize, mut client: S::Session, params: RunParams) {
        let mut model = Model::new(random_id(), params.payload_bytes).with_reads(params.reads);
        let (mut command, mut result) = (Vec::new(), Vec::new());
        loop {
            command.clear();
            let more = match self.phase.get() {
                Phase::WarmUp | Phase::Measure => {
                    model.next(&mut command);
                    true
                }
                Phase::Drain => model.next_check(&mut command),
                Phase::Abort => false,
            };
            if !more {
                return;
            }
            let started = Instant::now();
            self.sent_at.borrow_mut()[number] = Some(started);
            let execute = S::execute(&mut client, &command, &mut result);
            let executed = if params.clients == 1 {
                let spin = BusyPoll::begin();
                busy_poll(execute, || spin.should_continue()).await
            } else {
                execute.await
            };
            let now = Instant::now();
            self.sent_at.borrow_mut()[number] = None;
            let check_result = match executed {
                Ok(()) => {
                    self.control.add_written_bytes(model.written_bytes());
                    model.check(&result)
                }
                Err(error) => Err(error.to_string()),
            };
            // Count the response in the phase in which it arrived.
            self.record(now.saturating_duration_since(started), check_result.as_ref().err());
            self.update_phase(now);
            if check_result.is_err() {
                if self.phase.get() >= Phase::Drain {
                    return;
                }
                // The values of the session's keys are now unknown, so switch to new keys.
                model = Model::new(random_id(), params.payload_bytes).with_reads(params.reads);
            }
        }
    }

    fn record(&self, latency: Duration, error: Option<&String>) {
        let mut outcome = self.outcome.borrow_mut();
        match error {
            None => {
                outcome.checked += 1;
                self.control.count(outcome.checked);
                if self.phase.get() == Phase::Measure {
                    outcome.requests += 1;
                    outcome.latency.saturating_record(latency.as_nanos() as u64);
                }
            }
            Some(error) => {
                outcome.errors += 1;
                if outcome.error_samples.len() < ERROR_SAMPLES {
                    outcome.error_samples.push(error.clone());
                }
            }
        }
    }

    /// Switches to the phase that `control` requests. The measured window starts and ends when this thread
    /// observes the phase change.
    fn update_phase(&self, now: Instant) {
        let (before, phase) = (self.phase.get(), self.control.phase());
        if before == phase {
            return;
        }
        if phase == Phase::Measure {
            self.window_start.set(Some(now));
        } else if before == Phase::Measure {
            let start = self.window_start.get().unwrap_or(now);
            let outcome = &mut *self.outcome.borrow_mut();
            outcome.seconds = now.saturating_duration_since(start).as_secs_f64();
            let sent_at = self.sent_at.borrow();
            // Include slow outstanding requests, so that a stall at the end of the window shows in the latencies.
            Unanswered::SlowerThanAnswers.record(
                sent_at.iter().flatten().copied(),
                now,
                &mut outcome.latency,
            );
        }
        self.phase.set(phase);
    }
}

/// Busy-polls `future` while `should_spin` returns true, then awaits it. Electrode's generator does the same
/// for a single session.
async fn busy_poll<F: Future>(future: F, should_spin: impl Fn() -> bool) -> F::Output {
    let mut future = pin!(future);
    loop {
        // The first poll sends the request. Spinning before it would inflate the server's latency.
        let polled = std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(output) = polled {
            return output;
        }
        // This lets the runtime poll its sockets without sleeping.
        tokio::task::yield_now().await;
        if !should_spin() {
            return future.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_sent_before_spinning() {
        let runtime = runtime().unwrap();
        let sent = Cell::new(false);
        let spins = Cell::new(0);
        let response = async {
            sent.set(true);
            tokio::task::yield_now().await;
            7
        };
        let spin = || {
            assert!(sent.get());
            spins.set(spins.get() + 1);
            true
        };
        assert_eq!(runtime.block_on(busy_poll(response, spin)), 7);
        assert_eq!(spins.get(), 1);
        let never = || unreachable!("a ready future needs no spinning");
        assert_eq!(runtime.block_on(busy_poll(async { 8 }, never)), 8);
    }

    #[test]
    fn busy_poll_returns_early_and_late_responses() {
        let runtime = runtime().unwrap();
        let (now, later) = (Duration::ZERO, Duration::from_millis(5));
        for time in [now, later] {
            let response = async {
                tokio::time::sleep(time).await;
                7
            };
            let spin = BusyPoll::begin();
            assert_eq!(runtime.block_on(busy_poll(response, || spin.should_continue())), 7);
        }
    }
}
