//! Asking a group: one session is one request at a time, executed once whatever the network does.

pub(crate) mod bell;
mod busy_poll;
mod call;
pub(crate) mod calls;
pub mod copy;
mod error;
pub(crate) mod handout;
pub mod membership;
pub(crate) mod packets;
pub(crate) mod queue;
mod remote;
pub mod rows;
pub mod session;
pub mod socket;
mod ticket;
pub(crate) mod verbs;
mod waiting;
mod writer;

pub use call::Call;
pub use error::{Reason, WriteError};
pub use remote::{Client, RawClient};
pub use socket::is_passing;
pub use ticket::Ticket;
pub use writer::Writer;
