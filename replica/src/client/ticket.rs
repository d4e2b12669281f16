//! Idempotency tokens that stay valid across restarts of the caller.

use serde::{Deserialize, Serialize};

use crate::wire::message::READ;
use crate::wire::stamp;

/// An idempotency token for one write. A retry with the same ticket, even after the caller restarts, returns
/// the original response without applying the command again.
///
/// Persist the ticket with the command before you send it. Use one ticket of a session at a time, because the
/// group remembers only the session's last write.
///
/// If a write with a ticket ends as [`Unknown`](crate::WriteError::Unknown), check its reason:
///
/// | reason | what to do |
/// |---|---|
/// | `Superseded` | Continue with the latest ticket. The session has applied a later one. |
/// | `Forgotten` | Check in your state whether an earlier attempt was applied, and open a new session. |
/// | `Full`, `NotUpgraded`, `Refused` | The leader has refused this attempt, and refuses a repetition too. Remove the cause first: delete data, or upgrade the members. Or give up. |
/// | `Stopped` | Repeat the write through another node or a client. |
/// | any other, such as a timeout | Repeat the write. |
///
/// A refusal is `Unknown` because an earlier copy, perhaps from before a crash, may still be applied. To give up, open a
/// new session. **Never send another command with the same ticket**: it could get the response of the first.
#[doc(alias = "idempotency key")]
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Written")]
pub struct Ticket {
    pub(crate) session: u64,
    pub(crate) number: u64,
}

/// A deserialised ticket that has not been validated yet.
#[derive(Deserialize)]
struct Written {
    session: u64,
    number: u64,
}

impl TryFrom<Written> for Ticket {
    type Error = &'static str;

    fn try_from(Written { session, number }: Written) -> Result<Self, Self::Error> {
        let is_valid = session != 0 && (1..READ).contains(&number);
        if is_valid { Ok(Self { session, number }) } else { Err("invalid session ticket") }
    }
}

impl Ticket {
    /// Returns the ticket for the next write. Use it only after this write has completed.
    #[must_use]
    pub fn next(self) -> Self {
        Self { number: stamp::next(self.number), ..self }
    }
}
