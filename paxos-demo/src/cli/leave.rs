//! What SIGTERM and SIGINT mean to a replica: the first is a planned stop, which costs the group nothing; the second, or a
//! second signal of any kind, ends it at once. [`TAKEN_BACK`] takes a planned stop back for which the replica still waits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM, SIGURG};
use signal_hook::iterator::Signals;

use super::moment::Lookout;
use crate::store::client::Client;
use electrode_replica::node::process::{Leaving, NodeStatus};

/// How long a replica stays for the others' sake. Service managers wait longer before they kill.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Earlier releases pass it over. (Service managers send SIGCONT with every SIGTERM.)
const TAKEN_BACK: i32 = SIGURG;
/// Between two looks at the group.
const PAUSE: Duration = Duration::from_millis(10);

/// What was asked for so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Leave {
    /// To stop.
    pub stop: Arc<AtomicBool>,
    /// To wait for nothing.
    pub hurry: Arc<AtomicBool>,
    /// What the others hear of it.
    pub said: Arc<Mutex<Leaving>>,
}

/// From now on the signals wait for [`attend`], and end nothing by themselves.
pub(super) fn catch() -> io::Result<Signals> {
    Signals::new([SIGTERM, SIGINT, TAKEN_BACK])
}

/// Turns signals into requests, on a thread of its own. `others` is there where what replica `id` holds is in memory alone: then
/// it stays until those that remain have everything.
pub(super) fn attend(mut signals: Signals, id: usize, mut others: Option<Client>) -> io::Result<Leave> {
    let leave = Leave::default();
    let asked = leave.clone();
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        loop {
            let signal = signals.wait().next();
            if signal == Some(TAKEN_BACK) {
                continue;
            }
            if signal != Some(SIGTERM) || asked.stop.load(Ordering::Relaxed) {
                break;
            }
            // One that began alone may have company by now.
            let others = others.as_mut().filter(|others| others.group().members().len() > 1);
            match others.and_then(|others| await_others(others, id, &mut signals, &asked.said)) {
                None => asked.stop.store(true, Ordering::Relaxed),
                Some(TAKEN_BACK) => {
                    say(&asked.said, Leaving::No);
                    tracing::info!("not stopping: the request was cancelled");
                }
                Some(_) => break,
            }
        }
        asked.hurry.store(true, Ordering::Relaxed);
        asked.stop.store(true, Ordering::Relaxed);
    })?;
    Ok(leave)
}

fn say(said: &Mutex<Leaving>, leaving: Leaving) {
    *said.lock().unwrap_or_else(PoisonError::into_inner) = leaving;
}

/// Waits until the others can do without this replica, or for as long as it can be asked to; or for another signal.
fn await_others(others: &mut Client, id: usize, signals: &mut Signals, said: &Mutex<Leaving>) -> Option<i32> {
    let deadline = Instant::now() + PATIENCE;
    let mut lookout = Lookout::default();
    let mut told = None;
    // Of two that are asked at the same time one at least sees the other, if both say so before they look.
    let mut says = true;
    for looks in 1.. {
        say(said, if says { Leaving::Now } else { Leaving::No });
        let obstacle = match lookout.look(others, Some(id)) {
            Ok((_, None)) if says => return None,
            Ok((statuses, obstacle)) => {
                let goes = |status: &NodeStatus| status.node.leaving == Leaving::Now;
                says = !statuses[..id].iter().flatten().any(goes);
                obstacle
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(signal) = signals.pending().next() {
            return Some(signal);
        }
        if let Some(obstacle) = obstacle {
            if Instant::now() >= deadline {
                tracing::warn!("stopping although {obstacle}: data held only by this replica is lost");
                return None;
            }
            if told.as_ref() != Some(&obstacle) && looks > 1 {
                tracing::warn!(
                    "delaying shutdown because {obstacle}; stopping in {} s at the latest, or at the next signal",
                    PATIENCE.as_secs()
                );
                told = Some(obstacle);
            }
        }
        std::thread::sleep(PAUSE);
    }
    unreachable!("there is a deadline")
}
