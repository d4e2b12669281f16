//! A write that survives its caller.

use serde::{Deserialize, Serialize};

use crate::wire::message::READ;

/// The right to one write, which can be kept: repeated with the same ticket, by whatever life of the caller, the write is
/// still executed once, and gives its first answer.
///
/// Keep it beside the intent before the write. One at a time: the group knows the last write of a session only.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Written")]
pub struct Ticket {
    pub(crate) session: u64,
    pub(crate) number: u64,
}

/// A ticket as it was kept, which may be damaged.
#[derive(Deserialize)]
struct Written {
    session: u64,
    number: u64,
}

impl TryFrom<Written> for Ticket {
    type Error = &'static str;

    fn try_from(Written { session, number }: Written) -> Result<Self, Self::Error> {
        let is_one = session != 0 && (1..READ).contains(&number);
        if is_one { Ok(Self { session, number }) } else { Err("invalid session ticket") }
    }
}

impl Ticket {
    /// For the write after this one, once this one is answered.
    #[must_use]
    pub fn next(self) -> Self {
        Self { number: self.number + 1, ..self }
    }
}
