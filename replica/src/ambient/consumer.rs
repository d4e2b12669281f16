//! A thread that reads from a bounded queue, and whose owner polls it.

use std::io;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};
#[cfg(feature = "simulation")]
use std::{panic, sync::Mutex, time::Instant};

#[cfg(feature = "simulation")]
type Work<T, R> = Box<dyn FnOnce(&mut dyn Iterator<Item = T>) -> R + Send>;

pub(crate) enum Consumer<T, R> {
    Thread {
        queue: Option<SyncSender<T>>,
        thread: JoinHandle<R>,
    },
    /// Collects the input without a limit, and does the work when it is joined. The mutex only keeps it `Sync`.
    #[cfg(feature = "simulation")]
    Simulated {
        items: Vec<T>,
        work: Mutex<Work<T, R>>,
        done_at: Option<Instant>,
    },
}

impl<T: Send + 'static, R: Send + 'static> Consumer<T, R> {
    pub(crate) fn spawn(
        thread: thread::Builder,
        capacity: usize,
        work: impl FnOnce(&mut dyn Iterator<Item = T>) -> R + Send + 'static,
    ) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if super::simulated::is_installed() {
            return Ok(Self::Simulated {
                items: Vec::new(),
                work: Mutex::new(Box::new(work)),
                done_at: None,
            });
        }
        let (queue, items) = sync_channel(capacity);
        Ok(Self::Thread { queue: Some(queue), thread: thread.spawn(move || work(&mut items.iter()))? })
    }

    /// Returns the item if the queue is full. A thread that has ended discards it.
    pub(crate) fn try_send(&mut self, item: T) -> Result<(), T> {
        match self {
            Self::Thread { queue, .. } => match queue.as_ref().map(|queue| queue.try_send(item)) {
                Some(Err(TrySendError::Full(item))) => Err(item),
                _ => Ok(()),
            },
            #[cfg(feature = "simulation")]
            Self::Simulated { items, .. } => {
                items.push(item);
                Ok(())
            }
        }
    }

    /// Ends the input. Returns whether the work is done.
    pub(crate) fn close(&mut self) -> bool {
        match self {
            Self::Thread { queue, thread } => {
                *queue = None;
                thread.is_finished()
            }
            #[cfg(feature = "simulation")]
            Self::Simulated { done_at, .. } => super::simulated::current().is_none_or(|sources| {
                sources.now() >= *done_at.get_or_insert_with(|| sources.now() + sources.consumer_delay())
            }),
        }
    }

    /// Ends the input, and waits for the result.
    pub(crate) fn join(mut self) -> thread::Result<R> {
        self.close();
        match self {
            Self::Thread { thread, .. } => thread.join(),
            #[cfg(feature = "simulation")]
            Self::Simulated { items, work, .. } => {
                let work = work.into_inner().expect("it is never locked");
                panic::catch_unwind(panic::AssertUnwindSafe(|| work(&mut items.into_iter())))
            }
        }
    }

    /// Ends the input, and returns the thread, if there is one.
    pub(crate) fn into_thread(self) -> Option<JoinHandle<R>> {
        match self {
            Self::Thread { thread, .. } => Some(thread),
            #[cfg(feature = "simulation")]
            Self::Simulated { .. } => None,
        }
    }
}
