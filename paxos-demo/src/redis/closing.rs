//! A server that is about to end begins no request, and answers those that it has begun: who gets no answer knows that nothing was done.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// What a server and its connections share.
#[derive(Debug, Default)]
pub(super) struct Closing {
    has_begun: AtomicBool,
    busy: AtomicUsize,
}

/// A connection owes answers for as long as it has this.
pub(super) struct Busy(Arc<Closing>);

impl Closing {
    /// From now on no request is begun.
    pub fn begin(&self) {
        self.has_begun.store(true, SeqCst);
    }

    /// Whether no answer is owed; once closing has begun none will be.
    pub fn is_done(&self) -> bool {
        self.busy.load(SeqCst) == 0
    }

    /// To be taken before requests are looked at.
    pub fn busy(self: &Arc<Self>) -> Busy {
        self.busy.fetch_add(1, SeqCst);
        Busy(Arc::clone(self))
    }
}

impl Busy {
    /// Whether requests may be begun.
    pub fn may_go_on(&self) -> bool {
        !self.0.has_begun.load(SeqCst)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, SeqCst);
    }
}
