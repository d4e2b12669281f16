//! The messages of watches (L22).
//!
//! All watchers of a client share one *channel* to one member, and the client keeps one [`Poll`] in flight on it. A poll
//! travels as a read whose request number has the bits [`WATCH`]. A leader of release 0.2.0 takes it for a malformed sync
//! request, and so refuses it without showing it to the state machine.
//!
//! Each message is a prefix, a header, and any number of items, in bincode with variable-length integers.

use bincode::config::standard;
use bincode::{BorrowDecode, Encode};

use super::message::{LOCAL, READ};
use super::sync::SYNC;

/// Marks the request number of a [`Poll`].
pub(crate) const WATCH: u64 = READ | SYNC | 1 << 59;
/// The longest query of a watcher.
pub(crate) const QUERY_BYTES_MAX: usize = 1024;
/// The longest response. It fits the result of a read together with the next query and the refusals of a poll.
pub(crate) const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// The most watchers that one member serves.
pub(crate) const WATCHERS_MAX: usize = 1 << 16;
/// The most bytes that a message takes before its items.
pub(crate) const HEADER_BYTES_MAX: usize = PREFIX.len() + 1 + 5 * 9;

/// No MessagePack value, JSON text or store command starts with the first byte, so the kernel has no cached response to it.
const PREFIX: &[u8] = b"\xc1elwat1";

pub(crate) fn is_watch(request: u64) -> bool {
    request & (WATCH | LOCAL) == WATCH
}

/// The header of a client's request. Its items are [`Edit`]s.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct Poll {
    /// The token that the member has given the channel, or 0 to open one.
    pub token: u64,
    /// The number of batches that the client has received on the channel.
    pub batches: u64,
}

/// Adds a watcher to the channel or, without a query, removes it. A client never uses an ID twice.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct Edit<'a> {
    pub watcher: u64,
    pub query: Option<&'a [u8]>,
}

/// The header of the response to a [`Poll`]. Its items are [`Event`]s. An empty response only asks for the next poll.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct Delivery {
    pub member: u8,
    /// The channel's token, or 0 if the member has no such channel, and so none of the client's watchers.
    pub token: u64,
    /// The number of batches on the channel, including the one in this response.
    pub batches: u64,
    /// The history of the member's state, and its last op.
    pub history: History,
    pub applied: u64,
}

/// Identifies a history. It changes when the group is recovered, restored or created again.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct History {
    /// This is 0 at a member that has not learnt it yet, and in a group that has none (D8).
    pub cluster_id: u64,
    pub timeline_id: u64,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct Event<'a> {
    pub watcher: u64,
    pub outcome: Outcome<'a>,
}

/// What a watcher's query has yielded. The member drops the watcher after any outcome but the first.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) enum Outcome<'a> {
    Ready { response: &'a [u8], next: &'a [u8] },
    Refused,
    Failed { cause: &'a str },
    ResponseTooLong { bytes: usize },
    QueryTooLong { bytes: usize },
    TooManyWatchers,
}

/// Starts a message.
pub(crate) fn begin(header: impl Encode) -> Vec<u8> {
    let mut message = PREFIX.to_vec();
    push(&mut message, header);
    message
}

/// Appends an item.
pub(crate) fn push(message: &mut Vec<u8>, item: impl Encode) {
    bincode::encode_into_std_write(item, message, standard()).expect("a vector takes any length");
}

/// Returns the header and the items of a message, unless any part is malformed.
pub(crate) fn parse<'a, H: BorrowDecode<'a, ()>, I: BorrowDecode<'a, ()>>(
    message: &'a [u8],
) -> Option<(H, Vec<I>)> {
    let mut rest = message.strip_prefix(PREFIX)?;
    let (header, mut items) = (take(&mut rest)?, Vec::new());
    while !rest.is_empty() {
        items.push(take(&mut rest)?);
    }
    Some((header, items))
}

fn take<'a, T: BorrowDecode<'a, ()>>(bytes: &mut &'a [u8]) -> Option<T> {
    let (value, length) = bincode::borrow_decode_from_slice(bytes, standard()).ok()?;
    *bytes = &bytes[length..];
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::sync::SyncRequest;

    #[test]
    fn poll_has_these_bytes_and_is_no_sync_request() {
        let (poll, edit) = (Poll { token: 7, batches: 2 }, Edit { watcher: 3, query: Some(b"key") });
        let mut message = begin(poll);
        push(&mut message, edit);
        assert_eq!(message, b"\xc1elwat1\x07\x02\x03\x01\x03key");
        assert_eq!(parse(&message), Some((poll, vec![edit])));
        assert_eq!(parse::<Poll, Edit<'_>>(&message[..message.len() - 1]), None);
        assert_eq!(SyncRequest::parse(&message), None);
    }

    #[test]
    fn longest_header_has_the_stated_size() {
        let max = u64::MAX;
        let history = History { cluster_id: max, timeline_id: max };
        let delivery = Delivery { member: u8::MAX, token: max, batches: max, history, applied: max };
        assert_eq!(begin(delivery).len(), HEADER_BYTES_MAX);
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let bytes = (0..rng.usize(..40)).map(|_| [rng.u8(..6), rng.u8(250..)][rng.usize(..8) / 7]);
            let message = [PREFIX, &Vec::from_iter(bytes)].concat();
            assert!(parse::<Poll, Edit<'_>>(&message).is_none_or(|(_, edits)| edits.len() <= 20));
            assert!(parse::<Delivery, Event<'_>>(&message).is_none_or(|(_, events)| events.len() <= 20));
        }
    }
}
