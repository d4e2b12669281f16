//! The typed requests of an [`App`], shared by nodes and clients.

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
    let (queue, command) = (queue.clone(), Typed::<A>::encode_command(command));
    Call::new(async move {
        let command =
            command.map_err(|error| WriteError::NotApplied(Reason::Unwritable(error.to_string())))?;
        let answer = queue.submit(Verb::Write, command, ticket).await;
        let answer = answer.map_err(|error| if ticket.is_some() { error.of_ticket() } else { error })?;
        read_answer(&answer).map_err(WriteError::Applied)
    })
}

/// Begins a session: a write that changes nothing, so that the group knows it.
pub(crate) fn session(queue: &Arc<Queue>) -> Call<Ticket, WriteError> {
    let (queue, ticket) = (queue.clone(), Ticket { session: super::session::random_id(), number: 1 });
    Call::new(async move { queue.submit(Verb::Write, Vec::new(), Some(ticket)).await.map(|_| ticket.next()) })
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

fn read_answer<T: serde::de::DeserializeOwned>(answer: &[u8]) -> Result<T, Reason> {
    if answer.is_empty() {
        return Err(Reason::AnswerTooLong);
    }
    unpack_slice(answer).map_err(|error| Reason::AnswerUnreadable(error.to_string()))
}
