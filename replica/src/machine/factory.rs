//! Creates state machines: one at the start, and one for each restored snapshot.

use std::fmt;
use std::sync::{Arc, Mutex};

/// A factory for state machines in their initial state.
pub struct Factory<M>(Arc<dyn Fn() -> M + Send + Sync>);

// A panic leaves nothing behind in a factory, because each call makes a new state machine.
impl<M> std::panic::UnwindSafe for Factory<M> {}
impl<M> std::panic::RefUnwindSafe for Factory<M> {}

impl<M> Factory<M> {
    /// Wraps `make`, which is called for the first machine and for each one that restores a snapshot.
    pub fn new(make: impl Fn() -> M + Send + Sync + 'static) -> Self {
        Self(Arc::new(make))
    }

    /// Creates a state machine.
    pub fn make(&self) -> M {
        (self.0)()
    }
}

impl<M: Send + 'static> Factory<M> {
    /// Returns a factory whose first call returns the given machine, so that a machine that was created for inspection is reused.
    pub(crate) fn starting_with(self, first: M) -> Self {
        let first = Mutex::new(Some(first));
        Self::new(move || first.lock().ok().and_then(|mut first| first.take()).unwrap_or_else(|| self.make()))
    }
}

impl<M: Default + 'static> Default for Factory<M> {
    fn default() -> Self {
        Self::new(M::default)
    }
}

impl<M> Clone for Factory<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M> fmt::Debug for Factory<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Factory")
    }
}
