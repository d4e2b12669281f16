//! The requests that nodes and clients share.

use std::sync::Arc;

use super::queue::Queue;
use super::{Call, Reason, Ticket, WriteError};
use crate::api::{self, Api};
use crate::machine::{Verb, guarded};

/// Has a write executed once; with a ticket, once for all lives of the caller.
pub(crate) fn write<A: Api>(
    queue: &Arc<Queue>,
    command: &A::Command,
    ticket: Option<Ticket>,
) -> Call<A::Response, WriteError> {
    let (queue, command) = (queue.clone(), encode::<A>(command));
    Call::new(async move {
        read_answer::<A>(&write_raw(queue, command?, ticket).await?).map_err(WriteError::Applied)
    })
}

pub(crate) async fn write_raw(
    queue: Arc<Queue>,
    command: Vec<u8>,
    ticket: Option<Ticket>,
) -> Result<Vec<u8>, WriteError> {
    let answer = queue.submit(Verb::Write, command, ticket).await;
    answer.map_err(|error| if ticket.is_some() { error.of_ticket() } else { error })
}

pub(super) fn encode<A: Api>(command: &A::Command) -> Result<Vec<u8>, WriteError> {
    attempt(|| api::encode_command::<A>(command))
        .map_err(|cause| WriteError::NotApplied(Reason::Unwritable(cause)))
}

/// Registers a session in the client table, with a write that changes nothing.
pub(crate) fn session(queue: &Arc<Queue>, no_op: Vec<u8>) -> Call<Ticket, WriteError> {
    let (queue, ticket) = (queue.clone(), Ticket { session: super::session::random_id(), number: 1 });
    Call::new(async move { queue.submit(Verb::Write, no_op, Some(ticket)).await.map(|_| ticket.next()) })
}

/// Encodes a query for `read`, and decodes the response.
pub(crate) fn read<A: Api, F>(query: &A::Query, read: impl FnOnce(Vec<u8>) -> F) -> Call<A::Response, Reason>
where
    F: Future<Output = Result<Vec<u8>, Reason>> + Send + 'static,
{
    let mut bytes = Vec::new();
    let call =
        attempt(|| api::encode::<A>(query, &mut bytes)).map(|()| read(bytes)).map_err(Reason::Unwritable);
    Call::new(async move { read_answer::<A>(&call?.await?) })
}

pub(super) fn read_answer<A: Api>(answer: &[u8]) -> Result<A::Response, Reason> {
    if answer.is_empty() {
        return Err(Reason::AnswerTooLong);
    }
    attempt(|| api::decode_response::<A>(answer)).map_err(Reason::AnswerUnreadable)
}

/// Runs serde code of the application, and describes its error or panic.
fn attempt<T, E: ToString>(run: impl FnOnce() -> Result<T, E>) -> Result<T, String> {
    guarded(run)?.map_err(|error| error.to_string())
}
