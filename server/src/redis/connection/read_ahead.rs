//! Buffering of long pipelines.
//!
//! Many clients send a whole pipeline before they read a reply, which would deadlock once the socket buffers
//! are full. While writing replies blocks, the connection therefore buffers further requests without
//! executing them. If the memory budget for these requests runs out, it refuses the rest of the pipeline.
//!
//! Each refused request gets an error. Closing the connection instead would make clients repeat the executed requests too.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::{Connection, INPUT_BYTES, LINGER_TIMEOUT, WRITE_TIMEOUT, close_gracefully, permits};
use crate::redis::wire::{self, Progress, ProtocolError};

/// How long a write must block before the connection starts to buffer requests. A client that reads its
/// replies rarely pauses for this long.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(20);
/// How long to wait for budget before refusing the rest of the pipeline.
const REFUSE_AFTER: Duration = Duration::from_secs(1);
const REFUSAL: &[u8] =
    b"-ERR pipeline too long, not executed: send shorter pipelines, or raise --resp-buffers\r\n";

#[derive(Default)]
pub(super) struct ReadAhead {
    budget: Option<Arc<Semaphore>>,
    chunks: VecDeque<(BytesMut, OwnedSemaphorePermit)>,
    is_exhausted: bool,
}

/// Writes some of `bytes`, or flushes if there are none.
async fn write_some(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<usize> {
    if bytes.is_empty() { stream.flush().await.map(|()| 0) } else { stream.write(bytes).await }
}

impl ReadAhead {
    pub fn new(budget: Arc<Semaphore>) -> Self {
        Self { budget: Some(budget), ..Self::default() }
    }

    /// Returns whether the memory budget has run out, so that the remaining requests must be refused.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Writes like [`write_some`]. If `may_read` is set, also buffers incoming requests while the write
    /// blocks. Returns 0 once the budget is exhausted.
    pub async fn write(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        bytes: &[u8],
        may_read: bool,
    ) -> io::Result<usize> {
        tokio::select! {
            biased;
            written = write_some(stream, bytes) => return written,
            () = async { sleep(READ_AHEAD_AFTER).await }, if may_read => {}
        }
        let (mut reader, mut writer) = tokio::io::split(stream);
        tokio::select! {
            biased;
            written = write_some(&mut writer, bytes) => written,
            filled = Box::pin(self.fill(&mut reader)) => filled.map(|()| 0),
        }
    }

    /// Buffers input from `stream`. Returns only on an error, or when no budget has been available for `REFUSE_AFTER`.
    async fn fill(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        while let Some(budget) = &self.budget {
            if let Some((chunk, _)) =
                self.chunks.back_mut().filter(|(chunk, _)| chunk.len() < chunk.capacity())
            {
                if stream.read_buf(chunk).await? == 0 {
                    break;
                }
                continue;
            }
            let permit = Arc::clone(budget).acquire_many_owned(permits(INPUT_BYTES));
            let Ok(Ok(permit)) = tokio::time::timeout(REFUSE_AFTER, permit).await else {
                self.is_exhausted = true;
                return Ok(());
            };
            self.chunks.push_back((BytesMut::with_capacity(INPUT_BYTES), permit));
        }
        std::future::pending().await
    }

    /// Moves up to `limit` bytes to `input`. Returns `false` if nothing is buffered.
    pub fn take(&mut self, input: &mut BytesMut, limit: usize) -> bool {
        let Some((chunk, _)) = self.chunks.front_mut() else { return false };
        input.put(Buf::take(&mut *chunk, limit));
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        true
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Answers every further request with an error until the client stops sending, and then closes the connection.
    ///
    /// The connection must be closed, because a refused MULTI or SELECT would change the meaning of later
    /// requests. The last error is withheld until just before the close, so that the client cannot reuse the
    /// connection in between.
    pub(super) async fn refuse_pipeline(&mut self) -> io::Result<()> {
        let (mut refused, mut written, mut is_flushed, mut is_open) = (0, 0, false, true);
        // With a limit of 0, the parser skips all arguments instead of buffering them.
        self.progress = Progress::with_argument_limit(0);
        loop {
            refused += self.skip_requests().map_err(io::Error::other)?;
            if self.read_ahead.take(&mut self.input, INPUT_BYTES) {
                tokio::task::coop::consume_budget().await;
                continue;
            }
            if written == self.output.len() && refused > 1 {
                let count = (refused - 1).min(INPUT_BYTES / REFUSAL.len());
                (self.output, written, refused, is_flushed) =
                    (REFUSAL.repeat(count), 0, refused - count, false);
            }
            self.input.reserve(INPUT_BYTES);
            let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
            tokio::select! {
                read = reader.read_buf(&mut self.input), if is_open => is_open = read? > 0,
                bytes = write_some(&mut writer, &self.output[written..]), if !is_flushed => {
                    is_flushed = written == self.output.len();
                    written += bytes?;
                }
                () = sleep(if is_flushed { LINGER_TIMEOUT } else { WRITE_TIMEOUT }) => break,
            }
        }
        if is_flushed {
            tokio::time::timeout(WRITE_TIMEOUT, self.stream.write_all(&REFUSAL.repeat(refused))).await??;
        }
        close_gracefully(&mut self.stream).await;
        Ok(())
    }

    /// Removes the requests from the input, and counts them.
    fn skip_requests(&mut self) -> Result<usize, ProtocolError> {
        let mut count = 0;
        loop {
            if let Some(excess) = &mut self.excess {
                let (length, is_complete) = excess.skip(&self.input)?;
                self.input.advance(length);
                if !is_complete {
                    return Ok(count);
                }
            }
            let (length, is_request);
            (length, is_request, self.excess) =
                match wire::next_request(&self.input, &mut self.progress, &mut Vec::new()) {
                    Ok(Some((arguments, length))) => (length, !arguments.is_empty(), None),
                    Ok(None) => (0, false, None),
                    Err(ProtocolError::TooLong(length, excess)) => (length, true, Some(excess)),
                    Err(error) => return Err(error),
                };
            if length == 0 {
                return Ok(count);
            }
            self.input.advance(length);
            count += usize::from(is_request);
        }
    }
}
