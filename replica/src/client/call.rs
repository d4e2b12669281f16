//! What a request returns at once.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A request: await it, on any runtime, or [`wait`](Self::wait) for it.
///
/// It is sent when it is first polled. Dropped after that, it is executed once or not at all. It does not keep its node or
/// client alive: hold one until the answer is there.
#[must_use = "the request is not sent until you `.await` it or call `wait`"]
pub struct Call<T, E>(Pin<Box<dyn Future<Output = Result<T, E>> + Send>>);

impl<T, E> Call<T, E> {
    pub(crate) fn new(future: impl Future<Output = Result<T, E>> + Send + 'static) -> Self {
        Self(Box::pin(future))
    }

    /// Blocks this thread until the answer is there. Not for async code, which would stand still.
    pub fn wait(self) -> Result<T, E> {
        pollster::block_on(self)
    }
}

impl<T, E> Future for Call<T, E> {
    type Output = Result<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl<T, E> fmt::Debug for Call<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Call")
    }
}
