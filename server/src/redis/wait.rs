//! WAIT and WAITAOF. The leader counts as the local server, and all other members as its replicas.
//!
//! The leader responds to a sync request once it and a quorum have the writes (D21). A client that asks for
//! more replicas is served by polling.
//!
//! Both counts of WAITAOF stay 0 until then. Its second count is the number of other members that had synced by that
//! time, so in a group of three it can be 1 or 2. A wait costs about as much as a write, and as much again for each
//! second that it lasts.
//!
//! | case | result |
//! |---|---|
//! | The timeout is 0. | The wait has no time limit, and continues across leader changes. |
//! | The wait needs no member, as with `WAIT 0 0`. | It ends within `request_timeout_ms`. |
//! | The wait is inside a transaction or script. | It returns counts of 0 at once. Its errors abort no transaction. |

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use electrode_replica::internal::wire::{SyncRequest, SyncResponse};
use electrode_replica::{Durability, Reason};
use tokio::time::sleep;

use super::closing::Closing;
use super::options::number;
use super::outcome::{Args, Refusal};
use super::presence::{CHECK_INTERVAL, Presence};
use super::remote::Remote;
use super::wire::Reply;
use crate::store::session::RequestError;

/// The pause between polls doubles from the first value to the second.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// How often a blocked connection makes the leader order a new op.
const BARRIER_INTERVAL: Duration = Duration::from_secs(1);

const NO_LOG: &str =
    "ERR WAITAOF cannot be used with durability memory, which keeps no log on disk; use process or disk";

/// A valid WAIT or WAITAOF request.
pub(crate) struct Wait {
    needs_sync: bool,
    needs_leader: bool,
    replicas: i64,
    timeout: Duration,
}

impl Wait {
    /// Parses the arguments of WAIT (two) or WAITAOF (three).
    pub(crate) fn parse(args: Args<'_>, durability: Durability) -> Result<Self, Refusal> {
        match args {
            [replicas, timeout] => Ok(Self {
                needs_sync: false,
                needs_leader: false,
                replicas: number(replicas)?,
                timeout: parse_timeout(timeout)?,
            }),
            [local, replicas, timeout] => {
                let local @ 0..=1 = number(local)? else {
                    return Err(Refusal::Plain("ERR value is out of range, value must between 0 and 1"));
                };
                let Ok(replicas @ 0..) = number(replicas) else {
                    return Err(Refusal::Plain("ERR value is out of range, must be positive"));
                };
                let timeout = parse_timeout(timeout)?;
                if durability == Durability::Memory {
                    return Err(Refusal::Plain(NO_LOG));
                }
                Ok(Self { needs_sync: true, needs_leader: local == 1, replicas, timeout })
            }
            _ => Err(Refusal::Arity),
        }
    }

    /// Returns the reply inside a transaction or script. Its writes are not committed yet, so no member counts.
    pub(crate) fn reply_without_blocking(&self) -> Reply {
        self.reply(None)
    }

    /// Blocks until enough members have the connection's writes, or until the timeout.
    pub(crate) async fn block(&self, remote: &mut Remote, closing: &Closing) -> Result<Reply, Refusal> {
        let (client, mut latest) = (remote.client.clone(), None);
        tokio::select! {
            biased;
            refusal = interruption(&client, closing) => return Err(refusal),
            result = self.poll(remote, &mut latest) => result?,
            () = sleep(self.timeout), if !self.timeout.is_zero() => {}
        }
        Ok(self.reply(latest))
    }

    /// Updates `latest` until it names enough members.
    async fn poll(&self, remote: &mut Remote, latest: &mut Option<SyncResponse>) -> Result<(), Refusal> {
        let mut request = if self.needs_sync { SyncRequest::SYNCED } else { SyncRequest::REPLICATED };
        let (mut session, mut pause, mut last_barrier) =
            (remote.sync_session(), POLL_INTERVAL_MIN, Instant::now());
        loop {
            match remote.sync(&mut session, request).await.map(|result| SyncResponse::parse(&result)) {
                Ok(Some(response)) => {
                    if remote.writes.unsynced.check(response.timeline).is_err() {
                        remote.writes.unsynced.reset();
                        return Err(Refusal::formatted(format!("WRITESLOST {}", Reason::WritesLost)));
                    }
                    if self.needs_sync {
                        // A quorum has synced all writes of this connection.
                        remote.writes.unsynced.reset();
                    }
                    (request, *latest) = (request.repeat(&response), Some(response));
                }
                Ok(None) | Err(RequestError::Refused) => return Err(Refusal::Plain(NO_LOG)),
                // The group has no leader or no quorum at the moment.
                Err(_) => {}
            }
            let (has_leader, replicas) = counts(*latest);
            if (has_leader || !self.needs_leader) && replicas >= self.replicas {
                return Ok(());
            }
            if latest.is_some() && last_barrier.elapsed() >= BARRIER_INTERVAL {
                // The leader counts a restarted member only once it acknowledges a new op, which an idle group
                // lacks. The polls stay with the earlier op, so that a lagging member can reach it.
                let _ = remote.sync(&mut session, SyncRequest::REPLICATED).await;
                last_barrier = Instant::now();
            }
            sleep(pause).await;
            pause = POLL_INTERVAL_MAX.min(2 * pause);
        }
    }

    fn reply(&self, response: Option<SyncResponse>) -> Reply {
        let (has_leader, replicas) = counts(response);
        match self.needs_sync {
            true => Reply::Array(vec![Reply::Integer(has_leader.into()), Reply::Integer(replicas)]),
            false => Reply::Integer(replicas),
        }
    }
}

/// Returns whether the leader has the writes, and how many other members do.
fn counts(response: Option<SyncResponse>) -> (bool, i64) {
    let Some(response) = response else { return (false, 0) };
    (response.members().contains(response.leader), response.members().without(response.leader).len() as i64)
}

fn parse_timeout(arg: &[u8]) -> Result<Duration, Refusal> {
    let ms = number(arg).map_err(|_| Refusal::Plain("ERR timeout is not an integer or out of range"))?;
    let timeout =
        Duration::from_millis(ms.try_into().map_err(|_| Refusal::Plain("ERR timeout is negative"))?);
    let deadline = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + timeout;
    i64::try_from(deadline.as_millis()).map_err(|_| Refusal::Plain("ERR timeout is out of range"))?;
    Ok(timeout)
}

/// Completes when the server shuts down, the replica is isolated or the client disconnects. The reply is an error, because a client
/// without a timeout may take any count for success.
async fn interruption(client: &Presence, closing: &Closing) -> Refusal {
    let started = Instant::now();
    loop {
        if closing.is_shutting_down() {
            return Refusal::Plain("UNBLOCKED this replica is shutting down");
        }
        if client.is_abandoned(started.elapsed()) {
            return Refusal::Plain(match client.is_isolated() {
                true => "UNBLOCKED this replica has no contact with a leader",
                false => "UNBLOCKED the client has disconnected",
            });
        }
        sleep(CHECK_INTERVAL).await;
    }
}
