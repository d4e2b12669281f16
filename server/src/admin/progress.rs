//! Shows the progress of a long operation on stderr: as a bar on a terminal, and as a line every few seconds otherwise.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use electrode_replica::internal::client::{NodeStatus, StatusClient, leader};
use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

use crate::store::session::Group;

const BAR_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Members respond at different times, so a smaller lag is noise.
const LAG_OPS_MIN: u64 = 50_000;

/// The bars on stderr. They are hidden unless that is a terminal.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Prints a line above the bars.
pub(super) fn note(line: &str) {
    BARS.suspend(|| eprintln!("{line}"));
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unit {
    Bytes,
    Ops,
}

/// The progress of one operation. Dropping it removes the bar.
pub(super) struct Progress {
    label: String,
    unit: Unit,
    bar: Option<ProgressBar>,
    /// The time and the position of the first update, from which the rate is measured.
    start: Option<(Instant, u64)>,
    shown_at: Instant,
}

impl Progress {
    pub(crate) fn new(label: impl Into<String>, unit: Unit) -> Self {
        Self { label: label.into(), unit, bar: None, start: None, shown_at: Instant::now() }
    }

    pub(crate) fn update(&mut self, done: u64, total: u64) {
        let now = Instant::now();
        // A transfer may start again.
        let (started, first) = self.start.filter(|(_, first)| *first <= done).unwrap_or((now, done));
        self.start = Some((started, first));
        if now < self.shown_at + if BARS.is_hidden() { LINE_INTERVAL } else { BAR_INTERVAL } {
            return;
        }
        self.shown_at = now;
        let text = describe(self.unit, done, total, (done - first) as f64 / (now - started).as_secs_f64());
        if BARS.is_hidden() {
            return eprintln!("{}: {text}", self.label);
        }
        let bar = self.bar.get_or_insert_with(|| {
            let style =
                ProgressStyle::with_template("{prefix} {bar:20} {wide_msg}").expect("the template is valid");
            let bar = ProgressBar::no_length().with_style(style).with_prefix(self.label.clone());
            BARS.add(bar.with_finish(ProgressFinish::AndClear))
        });
        bar.set_length(total);
        bar.set_position(done);
        bar.set_message(text);
    }
}

fn describe(unit: Unit, done: u64, total: u64, per_second: f64) -> String {
    let format = |amount: u64| match unit {
        Unit::Bytes => HumanBytes(amount).to_string(),
        Unit::Ops => format!("{amount} ops"),
    };
    let position = format!("{} of {}", format(done), format(total));
    if per_second.is_nan() || per_second < 1.0 {
        return position;
    }
    let left = Duration::from_secs((total.saturating_sub(done) as f64 / per_second).ceil() as u64);
    format!("{position}, {}/s, {} left", format(per_second as u64), humantime::format_duration(left))
}

/// Shows the progress of the members that are catching up, until it is dropped.
pub(super) struct CatchUpDisplay(Option<(Sender<()>, JoinHandle<()>)>);

impl CatchUpDisplay {
    /// Starts to poll the group. It shows nothing if that fails, because the command does not depend on it.
    pub(crate) fn start(group: Group) -> Self {
        let (stop, stopped) = channel();
        let poll = move || {
            let (Ok(client), mut shown) = (StatusClient::open(group), BTreeMap::new()) else { return };
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let positions = catching_up(&client.statuses(POLL_INTERVAL).unwrap_or_default());
                shown.retain(|key, _| positions.contains_key(key));
                for (key @ (member, unit), (done, total)) in positions {
                    let new = || Progress::new(format!("replica {member} catches up"), unit);
                    shown.entry(key).or_insert_with(new).update(done, total);
                }
            }
        };
        Self(std::thread::Builder::new().spawn(poll).ok().map(|thread| (stop, thread)))
    }
}

impl Drop for CatchUpDisplay {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Returns how far each member has got that fetches a snapshot or a long part of the log.
fn catching_up(statuses: &[Option<NodeStatus>]) -> BTreeMap<(u8, Unit), (u64, u64)> {
    let commit = leader(statuses).map_or(0, |leader| leader.commit.0);
    let position = |NodeStatus { replica, .. }: &NodeStatus| match replica.transfer {
        Some(transfer) => Some(((replica.id.0, Unit::Bytes), (transfer.bytes, transfer.of_bytes))),
        None => (commit >= replica.last_op.0 + LAG_OPS_MIN)
            .then_some(((replica.id.0, Unit::Ops), (replica.last_op.0, commit))),
    };
    statuses.iter().flatten().filter_map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_has_the_rate_and_the_time_left() {
        let text = describe(Unit::Bytes, 10 << 20, 150 << 20, f64::from(2 << 20));
        assert_eq!(text, "10.00 MiB of 150.00 MiB, 2.00 MiB/s, 1m 10s left");
        for rate in [0.0, f64::NAN] {
            assert_eq!(describe(Unit::Ops, 1, 5, rate), "1 ops of 5 ops");
        }
    }
}
