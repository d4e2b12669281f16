//! Other clients, who load the group all the while; every answer is checked.

use std::sync::Arc;
use std::thread::JoinHandle;

use crate::lab::bench::BenchError;
use crate::lab::cluster::Cluster;
use crate::lab::workload::{self, Control, Load, LoadError, Outcome, Phase};

/// Requests that can be under way.
const SESSIONS: usize = 512;
const VALUE_BYTES: usize = 64;

/// Dropping it ends it.
pub struct Crowd {
    control: Arc<Control>,
    thread: Option<JoinHandle<Result<Outcome, LoadError>>>,
}

impl Crowd {
    /// So many requests a second.
    pub fn start(cluster: &Cluster, rate: u32) -> Result<Self, BenchError> {
        let (socket, group) = (cluster.client_socket()?, cluster.group());
        let load = Load {
            clients: SESSIONS,
            payload_bytes: VALUE_BYTES,
            rate: Some(f64::from(rate)),
            reads: None,
            apart: false,
            together: 1,
            keys: None,
        };
        let control = Arc::new(Control::default());
        control.enter(Phase::Measure);
        let theirs = Arc::clone(&control);
        let thread = std::thread::Builder::new()
            .name("crowd".into())
            .spawn(move || workload::run(socket, &group, load, &theirs))
            .map_err(|source| BenchError::System { action: "start a thread", source })?;
        Ok(Self { control, thread: Some(thread) })
    }

    /// Lets what is under way end.
    pub fn end(mut self) -> Result<Outcome, BenchError> {
        self.control.enter(Phase::Drain);
        let thread = self.thread.take().expect("it is joined once");
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.control.enter(Phase::Abort);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
