//! The time, the random numbers and the background threads of the code around the core. A simulation replaces them on its own thread.

mod consumer;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};

pub(crate) use consumer::Consumer;

#[inline]
pub(crate) fn now() -> Instant {
    #[cfg(feature = "simulation")]
    if let Some(sources) = simulated::current() {
        return sources.now();
    }
    Instant::now()
}

#[inline]
pub(crate) fn elapsed(since: Instant) -> Duration {
    now().saturating_duration_since(since)
}

pub(crate) fn sleep(duration: Duration) {
    #[cfg(feature = "simulation")]
    if let Some(sources) = simulated::current() {
        return sources.sleep(duration);
    }
    std::thread::sleep(duration);
}

/// Runs `work` on a new thread, after `prepare`. A simulation runs only `work`, and on its own thread.
pub(crate) fn spawn(
    thread: std::thread::Builder,
    prepare: fn(),
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<Option<std::thread::JoinHandle<()>>> {
    #[cfg(feature = "simulation")]
    if let Some(sources) = simulated::current() {
        sources.spawn(Box::new(work));
        return Ok(None);
    }
    let run = move || {
        prepare();
        work()
    };
    thread.spawn(run).map(Some)
}

pub(crate) fn random() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(sources) = simulated::current() {
        return sources.random();
    }
    // Each `RandomState` has different keys, seeded by the operating system.
    RandomState::new().build_hasher().finish()
}

#[cfg(feature = "simulation")]
pub(crate) mod simulated {
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::{Duration, Instant};

    pub(crate) type Work = Box<dyn FnOnce() + Send>;

    pub(crate) trait Sources {
        fn now(&self) -> Instant;
        fn sleep(&self, duration: Duration);
        fn random(&self) -> u64;
        fn spawn(&self, work: Work);
        /// Returns how long a [`Consumer`](super::Consumer) still runs after the end of its input.
        fn consumer_delay(&self) -> Duration;
    }

    thread_local! {
        static CURRENT: RefCell<Option<Rc<dyn Sources>>> = const { RefCell::new(None) };
    }

    #[inline]
    pub(super) fn current() -> Option<Rc<dyn Sources>> {
        // The destructors of other thread-local values may ask for the time.
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    pub(crate) fn is_installed() -> bool {
        current().is_some()
    }

    /// Restores the previous sources when it is dropped.
    pub(crate) struct Installed(Option<Rc<dyn Sources>>);

    pub(crate) fn install(sources: impl Sources + 'static) -> Installed {
        Installed(CURRENT.replace(Some(Rc::new(sources))))
    }

    impl Drop for Installed {
        fn drop(&mut self) {
            drop(CURRENT.replace(self.0.take()));
        }
    }
}
