//! Where callers hand in what they want, for the thread that serves them.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::bell::Bell;
use super::handout::Handed;
use super::{Reason, Ticket, WriteError};
use crate::machine::Verb;

/// What a caller wants to have done, and where it waits.
#[derive(Debug)]
pub(crate) struct Request {
    pub verb: Verb,
    pub bytes: Vec<u8>,
    /// For a write that its caller may repeat in another life.
    pub ticket: Option<Ticket>,
    pub answer: oneshot::Sender<Handed>,
    /// Held until it has its answer, whether somebody still waits for that or not.
    _permit: OwnedSemaphorePermit,
}

/// What the thread is asked for.
#[derive(Debug)]
pub(crate) enum Job {
    /// Something for the group.
    Request(Request),
    /// A look at the state of this member.
    Look {
        /// The question.
        query: Vec<u8>,
        /// Where the answer goes.
        answer: oneshot::Sender<Result<Vec<u8>, Reason>>,
    },
}

/// The callers' side.
#[derive(Clone, Debug)]
pub(crate) struct Desk {
    jobs: Sender<Job>,
    permits: Arc<Semaphore>,
    pub counter: Arc<Counter>,
}

/// What callers and the thread that serves them share.
#[derive(Debug)]
pub(crate) struct Counter {
    pub bell: Bell,
    /// Why nobody serves any more.
    closed: OnceLock<String>,
}

impl Counter {
    /// Nobody will serve here any more.
    pub fn close(&self, reason: &str) {
        self.closed.get_or_init(|| reason.to_owned());
    }
}

impl Desk {
    /// At most `requests_max` are under way at a time; the next one waits.
    pub fn new(requests_max: usize) -> io::Result<(Self, Receiver<Job>)> {
        let (jobs, taken) = channel();
        let permits = Arc::new(Semaphore::new(requests_max.clamp(1, Semaphore::MAX_PERMITS)));
        let counter = Arc::new(Counter { bell: Bell::new()?, closed: OnceLock::new() });
        Ok((Self { jobs, permits, counter }, taken))
    }

    fn has_ended(&self) -> Reason {
        Reason::Stopped(self.counter.closed.get().map_or("its thread has exited", String::as_str).to_owned())
    }

    /// Has the group execute a request.
    pub async fn ask(
        &self,
        verb: Verb,
        bytes: Vec<u8>,
        ticket: Option<Ticket>,
    ) -> Result<Vec<u8>, WriteError> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("it is never closed");
        let (answer, answered) = oneshot::channel();
        let request = Request { verb, bytes, ticket, answer, _permit: permit };
        if self.jobs.send(Job::Request(request)).is_err() {
            return Err(WriteError::NotApplied(self.has_ended()));
        }
        self.counter.bell.ring();
        let Ok((answer, others)) = answered.await else { return Err(WriteError::Unknown(self.has_ended())) };
        if let Some(others) = others {
            others.go_on();
        }
        answer
    }

    /// Has this member answer a question from its own state.
    pub async fn look(&self, query: Vec<u8>) -> Result<Vec<u8>, Reason> {
        let (answer, answered) = oneshot::channel();
        self.jobs.send(Job::Look { query, answer }).map_err(|_| self.has_ended())?;
        self.counter.bell.ring();
        answered.await.map_err(|_| self.has_ended())?
    }
}

/// Waits for the end of a thread that serves callers. What one of them holds may be the last handle, and is dropped by that thread
/// itself: then there is nothing to wait for.
pub(crate) fn wait_for(thread: JoinHandle<()>) {
    if thread.thread().id() != std::thread::current().id() {
        // What ended it was told to whoever waited for an answer.
        let _ = thread.join();
    }
}
