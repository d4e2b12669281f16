//! The interface between an endpoint and the programs of its client path (F14).

use std::os::fd::BorrowedFd;

use crate::error::Result;
use crate::net::Interface;
use crate::read_cache::ClientHash;

/// The number of entries in the table of admitted clients.
pub(crate) const CLIENTS: u32 = 4096;
/// The most replies per trigger.
pub(crate) const REPLY_SLOTS: usize = 64;
/// The longest frame. It fits an MTU of 576, so the path MTU does not matter.
pub(crate) const FRAME_BYTES_MAX: usize = 568;

pub(crate) type Frame = [u8; FRAME_BYTES_MAX];
pub(crate) type Mac = [u8; 6];

pub trait ClientPrograms: Send {
    /// Returns the seed for hashing client addresses.
    fn seed(&self) -> u64;

    /// Directs the triggers to the programs' new interface, or repeats an attempt that has failed. It fails while that interface is down.
    fn connect(&mut self, moved_to: Option<&Interface>) -> Result<()>;

    /// Returns the interface's address, or `None` while all packets must take the stack.
    fn own_mac(&self) -> Option<Mac>;

    /// Replaces the entry at the client's index. It takes effect once a reply has left through the stack.
    fn admit(&mut self, client: ClientHash, until_ns: u64);

    /// Empties an entry.
    fn revoke(&mut self, index: usize);

    /// Returns where the stack has sent a reply since this entry was written.
    fn next_hop(&self, index: usize) -> Option<Mac>;

    /// Moves the oldest request into `frame`, and returns its length.
    fn receive(&mut self, frame: &mut Frame) -> Option<usize>;

    /// Returns whether a request is in the ring, or about to be.
    fn has_requests(&self) -> bool;

    /// Sets whether the next request makes [`Self::bell`] readable.
    fn set_armed(&mut self, is_armed: bool);

    /// Returns the descriptor through which the programs wake this process.
    fn bell(&self) -> BorrowedFd<'_>;

    /// Returns the buffer for a reply of this length, or `None` while a program reads the buffers.
    fn reply_buffer(&mut self, slot: usize, bytes: usize) -> Option<&mut [u8]>;

    /// Sends the first `count` replies until one fails. Returns how many it has sent.
    fn send(&mut self, count: usize) -> usize;
}
