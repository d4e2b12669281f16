//! A node on real sockets and files that runs only when its owner steps it, so that a measurement repeats exactly.

use std::path::Path;
use std::time::{Duration, Instant};

use electrode::config::Backend;

use crate::ambient::simulated::{Sources, Work, install};
use crate::machine::{Factory, StateMachine};
use crate::node::Group;
use crate::node::builder::launch::{Assembled, NodeOptions, assemble};
use crate::node::driver::DriverError;
use crate::node::startup::open::{OpenError, OpenOptions};
use crate::storage::IfEmpty;

/// A clock that stands still, so that the machine's speed does not decide where a time slice ends.
struct StoppedClock(Instant);

impl Sources for StoppedClock {
    fn now(&self) -> Instant {
        self.0
    }

    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn spawn(&self, work: Work) {
        std::thread::spawn(work);
    }

    fn consumer_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// A new member without a driver thread.
#[non_exhaustive]
pub struct SteppedNode(Assembled);

impl SteppedNode {
    /// Bootstraps a member in the calling thread's network namespace.
    pub fn open<M: StateMachine + Default>(
        group: Group,
        id: u8,
        backend: Backend,
        data_dir: &Path,
        kernel_logs: &Path,
    ) -> Result<Self, OpenError> {
        let mut options = OpenOptions::new(group, id);
        (options.data_dir, options.kernel_logs) = (Some(data_dir.into()), kernel_logs.into());
        (options.if_empty, options.read_cache) = (IfEmpty::New, true);
        options.endpoint = Some(Box::new(move |config| config.backend = backend));
        let clients = options.attach_clients();
        assemble(Factory::boxed(M::default), options.open()?, NodeOptions::default(), clients).map(Self)
    }

    /// Runs one iteration of the event loop, without the sleep.
    pub fn step(&mut self) -> Result<(), DriverError> {
        let _clock = install(StoppedClock(Instant::now()));
        self.0.driver.step().map(drop)
    }

    /// Returns whether the member leads or follows.
    pub fn is_normal(&self) -> bool {
        self.0.driver.replica().is_normal()
    }
}
