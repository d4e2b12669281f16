//! An application that uses the typed API: ordered and fenced writes, tickets that outlive its process, and reads.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use electrode::types::View;

use super::oracle::Oracle;
use super::outcomes::Outcomes;
use super::writes::{Write, Writes};
use crate::client::queue::Queue;
use crate::client::{Call, Reason, Ticket, WriteError, Writer, requests};
use crate::simulate::{Checked, Violation};

/// A writer sends two bursts of this many writes, and waits for the responses after each.
const BURST: usize = 3;
/// The difference between the IDs of writes that begin together. It exceeds the number of hosts.
const ID_STEP: Write = 1000;

/// What a writer has learnt.
#[derive(Default)]
struct Report {
    results: Vec<(Write, Result<Option<Write>, WriteError>)>,
    is_synced: bool,
    /// The last write that succeeded, and whether a read found it.
    read: Option<(Write, bool)>,
}

/// It stays on its host when the process restarts, because it stores its ticket.
#[derive(Default)]
pub(crate) struct TypedCaller {
    sequence: Option<Call<Report, ()>>,
    /// The serialised ticket, and the write that it is in use for.
    stored: Option<(String, Option<Write>)>,
    /// A call that opens a session or writes with the ticket. It yields the next ticket.
    ticket_call: Option<Call<(Ticket, Option<Write>), WriteError>>,
}

impl TypedCaller {
    /// Starts a writer, unless one is at work. The IDs of its writes follow `id`.
    pub(crate) fn write_in_order(
        &mut self,
        queue: &Arc<Queue>,
        id: Write,
        fence: Option<View>,
        syncs: bool,
        outcomes: &mut Outcomes,
    ) {
        if self.sequence.is_some() {
            return;
        }
        let writes: Vec<_> = (2..).map(|n| id + n * ID_STEP).take(2 * BURST).collect();
        outcomes.predecessors.extend(writes.windows(2).map(|pair| (pair[1], pair[0])));
        outcomes.fences.extend(writes.iter().filter_map(|write| Some((*write, fence?))));
        let queue = without_busy_poll(queue);
        self.sequence = Some(Call::new(async move { Ok(run_writer(queue, writes, fence, syncs).await) }));
    }

    /// Opens a session, repeats the write whose outcome is unknown, or begins a new one.
    pub(crate) fn write_with_ticket(&mut self, queue: &Arc<Queue>, id: Write, outcomes: &mut Outcomes) {
        let queue = without_busy_poll(queue);
        self.ticket_call.get_or_insert_with(|| {
            let Some((ticket, write)) = &mut self.stored else {
                return Call::new(async move { Ok((requests::session(&queue, Vec::new()).await?, None)) });
            };
            let ticket: Ticket = serde_json::from_str(ticket).expect("it was serialised from a ticket");
            let write = *write.get_or_insert(id + ID_STEP);
            outcomes.with_ticket.insert(write);
            let call = requests::write::<Writes>(&queue, &[[write]], Some(ticket));
            Call::new(async move { Ok((ticket.next(), call.await?.0)) })
        });
    }

    /// Advances the calls, and checks the results of those that complete.
    pub(crate) fn poll(&mut self, oracle: &mut Oracle, outcomes: &mut Outcomes) -> Checked {
        let write = self.stored.as_ref().and_then(|(_, write)| *write);
        match poll(&mut self.ticket_call) {
            Some(Ok((next, response))) => {
                check_response(write, response)?;
                outcomes.completed[1] += u64::from(write.is_some());
                self.stored = Some((serde_json::to_string(&next).expect("numbers serialise"), None));
            }
            Some(Err(WriteError::NotApplied(_))) => write.map_or(Ok(()), |it| outcomes.on_not_applied(it))?,
            Some(Err(error)) if matches!(error.reason(), Reason::Forgotten | Reason::Superseded) => {
                self.stored = None
            }
            _ => {}
        }
        let Some(Ok(report)) = poll(&mut self.sequence) else { return Ok(()) };
        for (write, result) in report.results {
            match result {
                Ok(response) => check_response(Some(write), response)?,
                Err(WriteError::NotApplied(_)) => outcomes.on_not_applied(write)?,
                Err(_) => {}
            }
            if report.is_synced {
                oracle.on_synced(write);
            }
        }
        report.read.map_or(Ok(()), |(write, is_found)| outcomes.on_read(write, is_found))
    }
}

/// No response can arrive while this thread polls.
fn without_busy_poll(queue: &Arc<Queue>) -> Arc<Queue> {
    queue.busy_poll.set_slice(Duration::ZERO);
    Arc::clone(queue)
}

pub(super) fn poll<T, E>(call: &mut Option<Call<T, E>>) -> Option<Result<T, E>> {
    let Poll::Ready(result) = Pin::new(call.as_mut()?).poll(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    *call = None;
    Some(result)
}

fn check_response(write: Option<Write>, response: Option<Write>) -> Checked {
    if write == response {
        return Ok(());
    }
    Err(Violation::new("C24", 0, format!("write {write:?} gets the response to {response:?}")))
}

async fn run_writer(queue: Arc<Queue>, writes: Vec<Write>, fence: Option<View>, syncs: bool) -> Report {
    let (mut writer, mut report) = (Writer::raw(&queue).typed::<Writes>(), Report::default());
    if let Some(View(view)) = fence {
        writer = writer.in_view(view);
    }
    for burst in writes.chunks(BURST) {
        let mut calls = Vec::new();
        for &write in burst {
            let Ok(call) = writer.send([[write]]).await else { return report };
            calls.push((write, call));
        }
        for (write, call) in calls {
            report.results.push((write, call.await.map(|(response, _)| response)));
        }
    }
    if let Some(&(write, _)) = report.results.iter().rfind(|(_, result)| result.is_ok()) {
        let read = requests::read::<Writes, _>(&write, |query| Arc::clone(&queue).read(query));
        report.read = read.await.ok().map(|(found, _)| (write, found.is_some()));
    }
    report.is_synced = syncs && writer.sync().await.is_ok();
    report
}
