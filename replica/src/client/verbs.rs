//! The requests that nodes and clients share.

use std::sync::Arc;

use super::queue::Queue;
use super::{Call, Reason, Ticket, WriteError};
use crate::app::{App, Typed, pack};
use crate::machine::Verb;
use crate::packed::unpack_slice;

/// Has a write executed once; with a ticket, once for all lives of the caller.
pub(crate) fn write<A: App>(
    queue: &Arc<Queue>,
    command: &A::Command,
    ticket: Option<Ticket>,
) -> Call<A::Answer, WriteError> {
    let (queue, command) = (queue.clone(), encode::<A>(command));
    Call::new(
        async move { read_answer(&write_raw(queue, command?, ticket).await?).map_err(WriteError::Applied) },
    )
}

pub(crate) async fn write_raw(
    queue: Arc<Queue>,
    command: Vec<u8>,
    ticket: Option<Ticket>,
) -> Result<Vec<u8>, WriteError> {
    let answer = queue.submit(Verb::Write, command, ticket).await;
    answer.map_err(|error| if ticket.is_some() { error.of_ticket() } else { error })
}

pub(super) fn encode<A: App>(command: &A::Command) -> Result<Vec<u8>, WriteError> {
    Typed::<A>::encode_command(command)
        .map_err(|error| WriteError::NotApplied(Reason::Unwritable(error.to_string())))
}

/// Registers a session in the client table, with a write that changes nothing.
pub(crate) fn session(queue: &Arc<Queue>, no_op: Vec<u8>) -> Call<Ticket, WriteError> {
    let (queue, ticket) = (queue.clone(), Ticket { session: super::session::random_id(), number: 1 });
    Call::new(async move { queue.submit(Verb::Write, no_op, Some(ticket)).await.map(|_| ticket.next()) })
}

/// Encodes a query for `read`, and decodes the response.
pub(crate) fn read<A: App, F>(query: &A::Query, read: impl FnOnce(Vec<u8>) -> F) -> Call<A::Answer, Reason>
where
    F: Future<Output = Result<Vec<u8>, Reason>> + Send + 'static,
{
    let mut bytes = Vec::new();
    let call =
        pack(query, &mut bytes).map(|()| read(bytes)).map_err(|error| Reason::Unwritable(error.to_string()));
    Call::new(async move { read_answer(&call?.await?) })
}

pub(super) fn read_answer<T: serde::de::DeserializeOwned>(answer: &[u8]) -> Result<T, Reason> {
    if answer.is_empty() {
        return Err(Reason::AnswerTooLong);
    }
    unpack_slice(answer).map_err(|error| Reason::AnswerUnreadable(error.to_string()))
}
