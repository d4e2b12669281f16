//! One TCP connection: bytes in, requests in order, bytes out, all of it bounded.
//!
//! While a client's requests are executed, nothing more is read from it unless its replies are stuck
//! (`read_ahead`). What it may hold here is a small buffer for free, and a part of a common budget
//! while it sends a longer request.

mod dialogue;
mod read_ahead;
mod requests;
mod watch;

use super::catalog::Entry;
use super::closing::Closing;
use super::local::{Client, NO_AUTH};
use super::optimistic::Scheduler;
use super::pipeline::Pipeline;
use super::remote::PERMIT_BYTES;
pub use super::remote::{budget, permits};
use super::transaction::Transaction;
use super::wire::{self, Excess, Progress, ProtocolError, Reply};
use bytes::{Buf, BufMut, BytesMut};
use read_ahead::ReadAhead;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use watch::{WatchState, may_be_watch};

/// Input that every connection may hold.
const INPUT_BYTES: usize = 16 * 1024;
/// Time for a request to arrive as a whole, once it has begun.
const REQUEST_TIME: Duration = Duration::from_secs(60);
/// Time for a client to take what was written to it.
const WRITE_TIME: Duration = Duration::from_secs(30);
/// Time for a client to take some of it, if others may wait for the room that it holds.
const PROGRESS_TIME: Duration = Duration::from_secs(2);
/// What the system holds of it at a time, besides what is on its way: so that what a slow client takes is seen.
pub const UNSENT_BYTES: u32 = 64 * 1024;
/// Time for a client to notice that it was told good-bye, and what of it is passed over meanwhile.
const PARTING_TIME: Duration = Duration::from_secs(1);
const PARTING_BYTES: u64 = 16 << 20;
/// Replies that may collect for the requests that were running when a pipeline was refused.
const STUCK_OUTPUT_BYTES_MAX: usize = 4 << 20;
/// No command has a longer name.
const NAME_BYTES_MAX: usize = 64;

/// The socket of a stream whose bytes are those of the client, and that keeps none back.
pub(super) type Socket<S> = fn(&S) -> BorrowedFd<'_>;

/// A connection, over whatever carries its bytes.
pub struct Connection<S = TcpStream> {
    stream: S,
    socket: Option<Socket<S>>,
    client: Client,
    pipeline: Pipeline,
    scheduler: Arc<Scheduler>,
    budget: Arc<Semaphore>,
    closing: Arc<Closing>,
    input: BytesMut,
    /// How far it was looked over.
    progress: Progress,
    /// What `input` may hold.
    room: usize,
    /// For what is beyond [`INPUT_BYTES`] of it.
    permits: Option<OwnedSemaphorePermit>,
    read_ahead: ReadAhead,
    output: Vec<u8>,
    /// When a request that has begun must be there.
    deadline: Option<Instant>,
    /// The rest of a request that is longer than allowed.
    excess: Option<Excess>,
    /// Since MULTI.
    transaction: Option<Transaction>,
    watched: WatchState,
    /// Since READONLY: old answers are good enough.
    reads_here: bool,
    /// The last command: the next one is often the same.
    last: Option<&'static Entry>,
}

/// Ends a connection so that its client reads what was said last: a system that closes with input unread has it forget that.
pub async fn part(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let _ = timeout_at(Instant::now() + PARTING_TIME, async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(PARTING_BYTES), &mut tokio::io::sink()).await
    })
    .await;
}

/// Waits for `work` until a time. What is done at once, as most is, takes neither clock nor timer.
async fn before<T>(
    end: impl FnOnce() -> Instant,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        done = work => done,
        () = async { tokio::time::sleep_until(end()).await } => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// What became of the input.
enum Taken {
    /// All whole requests are answered.
    All,
    /// The client said good-bye, or nonsense.
    Close,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// A connection that was just accepted.
    pub fn new(stream: S, client: Client, pipeline: Pipeline, budget: Arc<Semaphore>) -> Self {
        Self {
            stream,
            socket: None,
            client,
            pipeline,
            scheduler: Arc::default(),
            budget,
            closing: Arc::default(),
            input: BytesMut::new(),
            progress: Progress::default(),
            room: INPUT_BYTES,
            permits: None,
            read_ahead: ReadAhead::default(),
            output: Vec::new(),
            deadline: None,
            excess: None,
            transaction: None,
            watched: WatchState::default(),
            reads_here: false,
            last: None,
        }
    }

    /// Bounds the arguments of its requests.
    #[must_use]
    pub fn with_arguments_of(self, bytes_max: usize) -> Self {
        Self { progress: Progress::of_arguments(bytes_max), ..self }
    }

    /// Lets it read without the runtime.
    pub(super) fn with_socket(self, socket: Option<Socket<S>>) -> Self {
        Self { socket, ..self }
    }

    /// Lets it buffer the requests of a client that does not read its replies yet.
    pub(super) fn with_read_ahead(self, budget: Arc<Semaphore>) -> Self {
        Self { read_ahead: ReadAhead::new(budget), ..self }
    }

    /// Lets its scripts share rounds with those of the server's other connections.
    pub(super) fn with_scheduler(self, scheduler: Arc<Scheduler>) -> Self {
        Self { scheduler, ..self }
    }

    /// Has it end when its server closes.
    pub(super) fn with_closing(self, closing: Arc<Closing>) -> Self {
        Self { closing, ..self }
    }

    /// Serves the client until one of both ends it.
    pub async fn serve(&mut self) -> io::Result<()> {
        loop {
            let busy = self.closing.busy();
            if !(busy.may_go_on() && matches!(self.take_requests().await?, Taken::All) && busy.may_go_on()) {
                part(&mut self.stream).await;
                return Ok(());
            }
            drop(busy);
            if self.read_ahead.is_exhausted() {
                return Box::pin(self.refuse_pipeline()).await;
            }
            if !self.make_room() {
                let full = "ERR too many bytes are buffered by this server, try again later";
                return self.give_up(if self.client.is_let_in() { full } else { NO_AUTH }).await;
            }
            self.deadline = match self.deadline {
                _ if self.input.is_empty() && self.excess.is_none() => None,
                None => Some(Instant::now() + REQUEST_TIME),
                old => old,
            };
            let room = self.room - self.input.len();
            // What was sent ahead should come in one piece.
            self.input.reserve(room.min(INPUT_BYTES));
            if self.read_ahead.take(&mut self.input, room) || self.look_for_request().await {
                continue;
            }
            let mut input = (&mut self.input).limit(room);
            let read = self.stream.read_buf(&mut input);
            let read = match self.deadline {
                None => read.await?,
                Some(deadline) => match timeout_at(deadline, read).await {
                    Ok(read) => read?,
                    Err(_) => return self.give_up("ERR Protocol error: unfinished request").await,
                },
            };
            if read == 0 {
                return Ok(());
            }
        }
    }

    /// Executes the requests that are there as a whole, and writes their replies.
    async fn take_requests(&mut self) -> io::Result<Taken> {
        // The requests borrow from it.
        let input = std::mem::take(&mut self.input);
        let (mut taken, mut requests, mut name) = (0, 0, String::new());
        let end = loop {
            if self.read_ahead.is_exhausted() {
                break Taken::All;
            }
            if let Some(excess) = &mut self.excess {
                match excess.pass(&input[taken..]) {
                    Ok((passed, is_over)) => {
                        taken += passed;
                        if !is_over {
                            break Taken::All;
                        }
                        (self.excess, self.deadline) = (None, None);
                    }
                    Err(error) => break self.nonsense(&error),
                }
            }
            while let Some(length) = self.queue_short(&input[taken..]) {
                (taken, requests, self.deadline) = (taken + length, requests + 1, None);
            }
            let mut text = Vec::new();
            match wire::next_request(&input[taken..], &mut self.progress, &mut text) {
                Ok(Some((arguments, length))) => {
                    taken += length;
                    self.deadline = None;
                    // An empty line or array asks for nothing.
                    if let Some(first) = arguments.first() {
                        requests += 1;
                        name.clear();
                        name.extend(
                            first
                                .iter()
                                .take(NAME_BYTES_MAX)
                                .map(|byte| char::from(byte.to_ascii_lowercase())),
                        );
                        if !self.execute(&name, &arguments).await? {
                            break Taken::Close;
                        }
                    }
                }
                Ok(None) => break Taken::All,
                Err(ProtocolError::TooLong(length, excess)) => {
                    if self.transaction.is_none() && may_be_watch(&input[taken..]) {
                        self.watched.record(false);
                    }
                    taken += length;
                    self.transaction.iter_mut().for_each(Transaction::spoil);
                    let error = ProtocolError::TooLong(length, excess.clone());
                    self.excess = Some(excess);
                    self.pipeline.answered(&Reply::Error(format!("ERR {error}")), self.client.protocol);
                }
                Err(error) => break self.nonsense(&error),
            }
        };
        self.client.count_requests(requests);
        self.settle().await?;
        self.write().await?;
        self.input = input;
        self.input.advance(taken);
        Ok(end)
    }

    fn nonsense(&mut self, error: &ProtocolError) -> Taken {
        let reply = Reply::Error(format!("ERR Protocol error: {error}"));
        self.pipeline.answered(&reply, self.client.protocol);
        Taken::Close
    }

    /// Has what waits executed. Its replies wait for those that follow, unless they are many or bad news.
    async fn settle(&mut self) -> io::Result<()> {
        // What is there is written before more is asked for: replies are long, and do not pile up here.
        while self.pipeline.run(self.client.protocol, &mut self.output).await {
            self.write().await?;
        }
        let errors = self.pipeline.take_errors();
        let is_urgent = !errors.is_empty() || self.pipeline.holds_room() || self.output.len() >= INPUT_BYTES;
        self.client.count_errors(errors);
        if is_urgent {
            self.write().await?;
            self.pipeline.written();
        }
        Ok(())
    }

    async fn write(&mut self) -> io::Result<()> {
        let patience = if self.pipeline.holds_room() { PROGRESS_TIME } else { WRITE_TIME };
        let mut end = None;
        let mut until = |patience| {
            (Instant::now() + patience).min(*end.get_or_insert_with(|| Instant::now() + WRITE_TIME))
        };
        let (mut written, mut is_flushed) = (0, false);
        while !is_flushed && !self.read_ahead.is_exhausted() {
            // What encrypts may have kept the end.
            is_flushed = written == self.output.len();
            let write =
                self.read_ahead.write(&mut self.stream, &self.output[written..], self.client.is_let_in());
            written += before(|| until(if is_flushed { WRITE_TIME } else { patience }), write).await?;
        }
        self.output.drain(..written);
        if self.output.len() > STUCK_OUTPUT_BYTES_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.output.shrink_to(INPUT_BYTES);
        Ok(())
    }

    /// Makes room for the rest of a request that has begun; false if there is none to be had.
    fn make_room(&mut self) -> bool {
        if self.input.len() < INPUT_BYTES {
            if self.permits.take().is_some() {
                // The long request is gone, and so is its buffer.
                self.input = BytesMut::from(&self.input[..]);
                self.room = INPUT_BYTES;
            }
            return true;
        }
        if self.input.len() < self.room {
            return true;
        }
        if !self.client.is_let_in() {
            return false;
        }
        // A request that cannot end within this was refused when it was looked at.
        let room = (2 * self.room).min(wire::REQUEST_BYTES_MAX + INPUT_BYTES);
        let Ok(more) =
            Arc::clone(&self.budget).try_acquire_many_owned(((room - self.room) / PERMIT_BYTES) as u32)
        else {
            return false;
        };
        match &mut self.permits {
            Some(permits) => permits.merge(more),
            None => self.permits = Some(more),
        }
        self.room = room;
        true
    }

    async fn give_up(&mut self, text: &str) -> io::Result<()> {
        wire::write_reply(&Reply::Error(text.to_owned()), self.client.protocol, &mut self.output);
        self.write().await
    }
}
