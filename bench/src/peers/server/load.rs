//! A single-threaded load generator. It sends the same requests, on the same schedule and with the same checks, as
//! Electrode's load generator ([`paxos_demo::lab::workload`]).

use std::cell::{Cell, RefCell};
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use electrode_store::session::random_id;
use hdrhistogram::Histogram;
use paxos_demo::lab::workload::model::Model;
use paxos_demo::lab::workload::{Arrivals, BusyPoll, Control, Phase, Unanswered};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;

use super::timer::Timer;
use super::{ClientError, RunParams, Server, runtime};

/// The upper bound of the latency histogram.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// How many error descriptions are kept. All errors are counted.
const ERROR_SAMPLES: usize = 8;
/// At a low rate, the generator wakes up this often to notice a change of phase.
const SLEEP_MAX: Duration = Duration::from_millis(10);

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

/// The schedule of an open loop.
struct OpenLoop {
    arrivals: Arrivals,
    /// Sends each session the arrival time of its next request.
    sessions: Vec<UnboundedSender<Instant>>,
}

/// State shared by all sessions.
struct Run {
    control: Arc<Control>,
    phase: Cell<Phase>,
    window_start: Cell<Option<Instant>>,
    /// `None` in a closed loop and while draining.
    open_loop: RefCell<Option<OpenLoop>>,
    /// The arrival time of each session's outstanding request.
    arrived_at: RefCell<Vec<Option<Instant>>>,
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
        open_loop: RefCell::new(None),
        arrived_at: RefCell::new(vec![None; params.clients]),
        outcome: RefCell::new(outcome),
    });
    let scope = LocalSet::new();
    scope.block_on(&runtime()?, async {
        let clients = S::connect(leader, params.clients).await?;
        let (senders, receivers): (Vec<_>, Vec<_>) = clients.iter().map(|_| unbounded_channel()).unzip();
        // With one task per session, a response wakes only its own session.
        let sessions: Vec<_> = clients
            .into_iter()
            .zip(receivers)
            .enumerate()
            .map(|(number, (client, assigned))| {
                let (run, params) = (Rc::clone(&run), *params);
                tokio::task::spawn_local(
                    async move { run.session::<S>(number, client, assigned, params).await },
                )
            })
            .collect();
        if let Some(rate) = params.rate {
            let arrivals = Arrivals::new(Instant::now(), rate.into(), params.clients);
            run.open_loop.replace(Some(OpenLoop { arrivals, sessions: senders }));
            run.generate_arrivals().await?;
        }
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
    /// Hands requests to the sessions on schedule, until the load ends.
    async fn generate_arrivals(&self) -> io::Result<()> {
        let timer = Timer::new()?;
        while let Some(next_at) = self.assign(None) {
            timer.sleep(next_at.saturating_duration_since(Instant::now()).min(SLEEP_MAX)).await?;
            self.update_phase(Instant::now());
        }
        Ok(())
    }

    /// In an open loop, marks `finished` as idle, assigns the requests that have arrived to idle sessions, and
    /// returns the time of the next arrival.
    fn assign(&self, finished: Option<usize>) -> Option<Instant> {
        let mut open_loop = self.open_loop.borrow_mut();
        let OpenLoop { arrivals, sessions } = open_loop.as_mut()?;
        finished.into_iter().for_each(|number| arrivals.mark_idle(number));
        arrivals.advance(Instant::now());
        while let Some((number, arrived)) = arrivals.assign() {
            self.arrived_at.borrow_mut()[number] = Some(arrived);
            // Sending fails only if the session has panicked, which `run` reports.
            let _ = sessions[number].send(arrived);
        }
        Some(arrivals.next_at())
    }

    /// Runs one session until the load ends.
    async fn session<S: Server>(
        &self,
        number: usize,
        mut client: S::Session,
        mut assigned: UnboundedReceiver<Instant>,
        params: RunParams,
    ) {
        let mut model = Model::new(random_id(), params.payload_bytes).with_reads(params.reads);
        let (mut command, mut result) = (Vec::new(), Vec::new());
        loop {
            let arrived = if params.rate.is_some() { assigned.recv().await } else { None };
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
            let started = arrived.unwrap_or_else(Instant::now);
            self.arrived_at.borrow_mut()[number] = Some(started);
            let execute = S::execute(&mut client, &command, &mut result);
            let executed = if params.clients == 1 && params.rate.is_none() {
                let spin = BusyPoll::begin();
                busy_poll(execute, || spin.should_continue()).await
            } else {
                execute.await
            };
            let now = Instant::now();
            self.arrived_at.borrow_mut()[number] = None;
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
            self.assign(Some(number));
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
            let arrived_at = self.arrived_at.borrow();
            let open_loop = self.open_loop.borrow();
            let queued = open_loop.iter().flat_map(|open_loop| open_loop.arrivals.waiting());
            // Include outstanding requests, so that a stall at the end of the window shows in the latencies.
            let policy = if open_loop.is_some() { Unanswered::All } else { Unanswered::SlowerThanAnswers };
            policy.record(arrived_at.iter().flatten().copied().chain(queued), now, &mut outcome.latency);
        }
        if phase >= Phase::Drain {
            // This closes the sessions' channels, so they read their keys back in a closed loop.
            self.open_loop.take();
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
