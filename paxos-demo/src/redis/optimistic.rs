//! Optimistic execution of what the group has no command for: scripts, composed commands and large transactions.
//!
//! A request runs here, on copies of its keys, which an op has begun to watch. The group applies the effects as one op if none of the
//! keys has changed. Otherwise the request runs again. No script can therefore stall a replica or make it diverge.
//!
//! Requests that wait for the same key ([`queue`]) share a [`round`]: they run in order on the same copies, and commit together.

mod attempt;
mod copies;
mod queue;
mod round;
mod step;

use std::sync::Arc;
use std::time::Duration;

use self::attempt::{Attempt, Verdict};
pub use self::round::{Scheduler, watch};
pub use self::step::Step;
use super::outcome::Refusal;
use super::pipeline::Pipeline;
use super::wire::Reply;
use crate::store::Watched;

/// Conflicts after which a request fails.
const TRIES: u32 = 100;
/// The same if it walks through all keys each time, or has been trying for [`RETRY_TIME`].
const SLOW_TRIES: u32 = 10;
const RETRY_TIME: Duration = Duration::from_secs(10);
/// How often a request is executed to find keys that it did not name.
const SEARCHES: u32 = 100;
/// Keys that it reads, and patterns by which it lists keys.
const KEYS_MAX: usize = 32_768;
const LISTINGS_MAX: usize = 16;

/// Has one step executed.
pub async fn one(scheduler: &Scheduler, pipeline: &mut Pipeline, step: Step) -> Result<Reply, Refusal> {
    if let Step::Said(reply) = step {
        return Ok(reply);
    }
    let replies = together(scheduler, pipeline, vec![step], &Watched::default()).await?;
    Ok(replies.into_iter().flatten().next().unwrap_or(Reply::Null))
}

/// Has all of them executed as one, unless something that the client watches has changed: then there are no replies.
pub async fn together(
    scheduler: &Scheduler,
    pipeline: &mut Pipeline,
    steps: Vec<Step>,
    by_client: &Watched,
) -> Result<Option<Vec<Reply>>, Refusal> {
    pipeline.read_from(None);
    let mut attempt = Arc::new(Attempt::new(steps, by_client.clone(), pipeline.client().clone()));
    let mut searches = 0;
    loop {
        check_limits(&attempt, searches)?;
        match scheduler.execute(pipeline, &attempt).await {
            Verdict::Done(replies) => return Ok(Some(replies)),
            Verdict::Failed(refusal) => return Err(refusal),
            Verdict::Deferred => {}
            Verdict::RunAlone => Arc::make_mut(&mut attempt).runs_alone = true,
            Verdict::Needs(more) => {
                searches += 1;
                Arc::make_mut(&mut attempt).needs.extend(&more);
            }
            Verdict::Conflict(duration) => {
                if !by_client.is_empty() && !round::is_unchanged(pipeline, by_client).await? {
                    return Ok(None);
                }
                let next = Arc::make_mut(&mut attempt);
                (next.conflicts, next.last_duration) = (next.conflicts + 1, duration);
                if next.conflicts > 1 {
                    let backoff = fastrand::u64(0..200 * u64::from(next.conflicts));
                    tokio::time::sleep(Duration::from_micros(backoff)).await;
                }
            }
        }
    }
}

fn check_limits(attempt: &Attempt, searches: u32) -> Result<(), Refusal> {
    let Attempt { needs, conflicts, since, .. } = attempt;
    let searches_max = if since.elapsed() > RETRY_TIME { SLOW_TRIES } else { SEARCHES };
    if needs.keys.len() > KEYS_MAX {
        Err(Refusal::beyond(format_args!("read or delete {KEYS_MAX} keys")))
    } else if needs.listings.len() > LISTINGS_MAX {
        Err(Refusal::beyond(format_args!("list keys by {LISTINGS_MAX} patterns")))
    } else if !needs.listings.is_empty() && (*conflicts >= SLOW_TRIES || searches >= searches_max) {
        Err(Refusal::Said(format!(
            "TRYAGAIN concurrent writes changed the listed keys, and the limit of {} runs is reached; nothing was applied",
            if searches >= searches_max { searches_max } else { SLOW_TRIES }
        )))
    } else if searches == SEARCHES {
        Err(Refusal::beyond(format_args!("run {SEARCHES} times to find keys that are not declared in KEYS")))
    } else if *conflicts == TRIES || (*conflicts >= SLOW_TRIES && since.elapsed() > RETRY_TIME) {
        Err(Refusal::Plain(
            "TRYAGAIN too many conflicts with concurrent writes to these keys; nothing was applied",
        ))
    } else {
        Ok(())
    }
}
