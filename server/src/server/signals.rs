//! Signal handling of a replica.
//!
//! SIGTERM starts a graceful stop, which may first wait until stopping is safe for the group. `CANCEL`
//! aborts the stop during that wait. A second SIGTERM ends that wait, and SIGINT stops the replica at once.
//! SIGHUP reloads its files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use electrode_replica::{Admin, NotSafe};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGURG};
use signal_hook::iterator::Signals;

/// How long a graceful stop waits until stopping is safe. A service manager's kill timeout must be longer.
/// The `preStop` hook of the Kubernetes manifests renews this wait every 20 s, with SIGURG and SIGTERM.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Redis clients have to get their last responses. A stalled request or a slow script is given up much earlier, so only
/// a client that does not read needs this long. A service manager's kill timeout must cover this time too.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The signal that cancels a graceful stop. Earlier releases ignore it. SIGCONT is unsuitable, because
/// service managers send it with every SIGTERM.
const CANCEL: i32 = SIGURG;

/// While this guard exists, SIGTERM and SIGINT end the process with status 0, even during a DNS lookup. The
/// default signal action is not enough, because the kernel does not apply it to PID 1, as in a container.
pub(super) struct ExitOnSignal(Arc<AtomicBool>);

impl ExitOnSignal {
    pub(super) fn arm() -> io::Result<Self> {
        let armed = Self(Arc::new(AtomicBool::new(true)));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&armed.0))?;
        }
        Ok(armed)
    }
}

impl Drop for ExitOnSignal {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// Queues the signals for [`handle`].
pub(super) fn catch() -> io::Result<Signals> {
    Signals::new([SIGTERM, SIGINT, SIGHUP, CANCEL])
}

/// Consumes the queued signals of a replica that has not started, and returns whether one asks it to stop.
pub(super) fn is_stop_pending(signals: &mut Signals, wants_reload: &mut bool) -> bool {
    signals
        .pending()
        .inspect(|signal| *wants_reload |= *signal == SIGHUP)
        .any(|signal| matches!(signal, SIGTERM | SIGINT))
}

/// Handles signals until `signals` is closed or the node must stop at once.
///
/// If `must_wait` returns true, a graceful stop first waits until stopping is safe. It then polls `drain`,
/// which returns true once the Redis clients have received their last responses.
pub(super) fn handle(
    mut signals: Signals,
    admin: &Admin,
    is_volatile: bool,
    must_wait: impl Fn() -> bool,
    drain: impl Fn() -> bool,
) {
    let mut is_stopping = false;
    while let Some(signal) = signals.forever().next() {
        match signal {
            CANCEL => {}
            SIGHUP => admin.request_reload(),
            SIGTERM if is_stopping => {}
            SIGTERM => {
                match must_wait().then(|| wait_for_group(&mut signals, admin, is_volatile)).flatten() {
                    Some(CANCEL) => tracing::info!("not stopping: the request was cancelled"),
                    Some(SIGINT) => return,
                    // A second SIGTERM ends only the wait for the group.
                    _ => {
                        let started = Instant::now();
                        while !drain() {
                            if started.elapsed() >= DRAIN_TIMEOUT {
                                tracing::warn!(
                                    "stopping although a Redis client has not read its replies within {} s: the requests \
                                     for which it gets none may have been applied",
                                    DRAIN_TIMEOUT.as_secs()
                                );
                                break;
                            }
                            if interruption(&mut signals, admin) == Some(SIGINT) {
                                return;
                            }
                            std::thread::sleep(Duration::from_millis(1));
                        }
                        admin.request_stop();
                        is_stopping = true;
                    }
                }
            }
            _ => return,
        }
    }
}

/// Returns a pending signal that affects a graceful stop. Returns SIGINT if the node has already stopped.
fn interruption(signals: &mut Signals, admin: &Admin) -> Option<i32> {
    match signals.pending().next() {
        _ if signals.is_closed() => Some(SIGINT),
        Some(SIGHUP) => {
            admin.request_reload();
            None
        }
        signal => signal,
    }
}

/// Waits until it is safe to stop, or until the timeout. Returns the signal that interrupted the wait, if any.
fn wait_for_group(signals: &mut Signals, admin: &Admin, is_volatile: bool) -> Option<i32> {
    let (started, mut signal, mut logged) = (Instant::now(), None, None);
    let result = admin.prepare_stop(|reason| {
        if *reason != NotSafe::Unconfirmed && logged.replace(*reason) != Some(*reason) {
            tracing::warn!(
                "delaying shutdown because {reason}; stopping in {} s at the latest, or at the next signal",
                STOP_TIMEOUT.as_secs()
            );
        }
        signal = interruption(signals, admin);
        signal.is_none() && started.elapsed() < STOP_TIMEOUT
    });
    if let (Err(reason), None) = (result, signal) {
        let effect = if is_volatile {
            "data held only by this replica is lost"
        } else {
            "the group may be unavailable until this replica is back"
        };
        tracing::warn!("stopping although {reason}: {effect}");
    }
    signal
}
