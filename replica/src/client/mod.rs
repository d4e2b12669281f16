//! Asking a group: one session is one request at a time, executed once whatever the network does.

pub(crate) mod bell;
mod call;
pub(crate) mod calls;
pub mod copy;
pub(crate) mod desk;
mod error;
pub(crate) mod handout;
pub mod membership;
pub(crate) mod packets;
mod remote;
pub mod rows;
pub mod session;
mod ticket;
pub(crate) mod verbs;

pub use call::Call;
pub use error::{Reason, WriteError};
pub use remote::{Client, RawClient, is_passing};
pub use ticket::Ticket;
