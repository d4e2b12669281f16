//! Names from earlier releases. They keep compiling, but the documentation hides them.
//!
//! Each submodule holds the aliases that one module of the crate re-exports. `scripts/api` checks them against the releases.

use crate::command::Command;
use crate::workload::BusyPoll;
use crate::workload::batch_socket::BatchSocket;

pub(crate) mod databases {
    pub use crate::databases::keyspace_watch_name as name_of;
    pub use crate::databases::prefixed_key as name_in;
}

pub(crate) mod workload {
    pub use crate::workload::BusyPoll as Look;
}

pub(crate) mod root {
    pub use crate::WRITE_RESULT_BYTES_MAX as KEPT_RESULT_BYTES_MAX;
    pub use crate::command_buffer as gathering;
    pub use crate::enforce_size_limit as fitting;
}

pub(crate) mod command_buffer {
    pub use crate::command_buffer::CommandBuffer as Gathering;
}

pub(crate) mod admission {
    pub use crate::admission::exceeds_scan_limit as scans_too_much;
}

pub(crate) mod outcome {
    pub use crate::outcome::SHORT_ENTRY_BYTES as SHORT_SHARE_BYTES;
    pub use crate::outcome::enforce_size_limit as fitting;
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> Command<'a> {
    pub fn is_recent(command: &[u8]) -> bool { Self::is_version_gated(command) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl BusyPoll {
    pub fn goes_on(&self) -> bool { self.should_continue() }
}

#[doc(hidden)]
#[rustfmt::skip]
impl BatchSocket {
    pub fn apart(self) -> Self { self.without_gso() }
    pub fn look_and_receive(&mut self) -> std::io::Result<usize> { self.receive_busy_polling() }
    pub fn send_apart<'p>(&mut self, packets: impl Iterator<Item = &'p [u8]>) -> std::io::Result<()> { self.send_without_gso(packets) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl<'a> crate::scripting::ScriptCommand<'a> {
    pub fn is_one(command: &[u8]) -> bool { Self::is_script_command(command) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::command_buffer::CommandBuffer {
    pub fn take_back(&mut self, start: usize) { self.pop(start) }
}

#[doc(hidden)]
#[rustfmt::skip]
impl crate::KvStore {
    pub fn contents(&self) -> u64 { self.content_hash() }
}
