//! Detects that the replica cannot reach its group.
//!
//! Clients keep a connection for as long as it is open, whatever errors it returns. An isolated replica therefore closes
//! its connections, so that a load balancer can lead the clients to a replica that serves.

use std::sync::Arc;
use std::time::Duration;

use electrode_replica::{Timeouts, Watch};
use tokio::time::{Instant, sleep, timeout};

use super::closing::Closing;
use super::remote::Remote;
use crate::store::Command;

/// The local replica's status, and how long it may be without a leader before it counts as isolated.
pub(crate) struct IsolationWatch {
    status: Watch,
    limit: Duration,
}

impl IsolationWatch {
    pub(crate) fn new(status: Watch, timeouts: &Timeouts) -> Self {
        // These are the timeouts at the start, so a reload does not change the limit.
        // The limit outlasts an election. With the default settings, a stalled request gets its reply before
        // go-redis gives up after 3 s and sends it again. An operator who lets requests wait longer also delays the close.
        let limit_ms = (4 * timeouts.leader_timeout_ms).max(timeouts.request_timeout_ms / 3);
        Self { status, limit: Duration::from_millis(limit_ms) }
    }

    /// Keeps `closing` up to date until the replica stops.
    pub(super) async fn run(mut self, mut remote: Remote, closing: Arc<Closing>) -> Option<()> {
        loop {
            wait_for_quorum(&mut self.status, false).await?;
            tokio::select! {
                biased;
                is_running = wait_for_quorum(&mut self.status, true) => is_running?,
                () = probe(&mut remote, self.limit, &closing) => {}
            }
            closing.set_isolated(false);
        }
    }
}

async fn wait_for_quorum(status: &mut Watch, has_quorum: bool) -> Option<()> {
    while status.current().quorum != has_quorum {
        status.changed().await?;
    }
    Some(())
}

/// Keeps reading from the group. A replica that is still fetching its state has no leader, but does forward requests.
async fn probe(remote: &mut Remote, limit: Duration, closing: &Closing) {
    let read = Command::Strlen { key: b"" }.encoded().expect("an empty key is valid");
    let mut deadline = Instant::now() + limit;
    loop {
        // An ordinary election is over by then, and so needs no read.
        sleep(limit / 2).await;
        remote.abandon_request();
        if let Ok(Ok(_)) = timeout(limit / 2, remote.request(&read)).await {
            // One slow read, as during a state transfer, does not make the replica isolated.
            deadline = Instant::now() + 2 * limit;
        }
        closing.set_isolated(Instant::now() >= deadline);
    }
}
