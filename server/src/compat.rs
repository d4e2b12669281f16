//! Names from earlier releases of `paxos-demo`, which re-exports these modules. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

use electrode_replica::node::local::LocalTransport;
use electrode_store::command::Command;

use crate::redis::command::Refusal;
use crate::redis::local::Client;
use crate::redis::pipeline::Pipeline;
use crate::redis::remote::Remote;

pub(crate) mod redis {
    pub use crate::redis::listeners as doors;
}

pub(crate) mod redis_connection {
    pub use crate::redis::connection::close_gracefully as part;
}

pub(crate) mod redis_listeners {
    pub use crate::redis::listeners::{Listeners as Doors, UnixSocket as UnixDoor};
}

pub(crate) mod redis_remote {
    pub use crate::redis::remote::ReplyBudget as Room;
}

pub(crate) mod server_privileges {
    pub use crate::server::privileges::chown_to_user as give_to;
}

#[doc(hidden)]
#[rustfmt::skip]
impl Client {
    pub fn take_status(&mut self, status: Option<electrode_replica::client::node_status::NodeStatus>) { self.set_status(status) }
    pub fn is_let_in(&self) -> bool { self.is_authenticated() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Pipeline {
    pub fn answered(&mut self, reply: &crate::redis::wire::Reply, protocol: crate::redis::wire::Protocol) { self.push_reply(reply, protocol) }
    pub fn written(&mut self) { self.release_budget() }
    pub async fn ask(&mut self, command: &Command<'_>) -> Result<Vec<u8>, Refusal> { self.request(command).await }
    pub fn holds_room(&self) -> bool { self.holds_budget() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl Remote {
    pub fn beside(self, member: usize, transport: &LocalTransport) -> Self { self.with_local_transport(member, transport) }
    pub fn holds_room(&self) -> bool { self.holds_budget() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::passwords::Passwords {
    pub fn has(&self, candidate: &[u8]) -> Result<bool, crate::redis::passwords::PasswordError> { self.verify(candidate) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::wire::Progress {
    pub fn of_arguments(bytes_max: usize) -> Self { Self::with_argument_limit(bytes_max) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::scripts::Scripts {
    pub fn forget(&self) { self.clear() }
    pub fn keep(&self, source: &[u8]) -> (String, std::sync::Arc<[u8]>) { self.add(source) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::redis::wire::Excess {
    pub fn pass(&mut self, input: &[u8]) -> Result<(usize, bool), crate::redis::wire::ProtocolError> { self.skip(input) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> crate::redis::connection::Connection<S> {
    pub fn with_arguments_of(self, bytes_max: usize) -> Self { self.with_argument_limit(bytes_max) }
}
