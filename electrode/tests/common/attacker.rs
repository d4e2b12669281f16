//! An attacker on the same bridge. It sees every frame and can spoof any member's MAC address, IP address and
//! port, but lacks the key.

use std::net::SocketAddr;

use electrode::auth::{Key, Keys, SECRET_BYTES};
use electrode::fabric::{Fabric, Host, NetNs};
use electrode::internal::abi::{FLAG_KEY_1, Header};
use electrode::internal::model::frame;
use electrode::internal::model::frame::Checksum;
use zerocopy::FromBytes;

use super::capture::inject;
use super::foreign::command;
use super::group::PORT;

/// Returns the group's key with this ID.
pub fn key(id: u32) -> Key {
    Key::new(id, std::array::from_fn(|i| (id as u8).wrapping_mul(31) + i as u8 + 1)).unwrap()
}

pub fn keys(id: u32) -> Keys {
    Keys::new(key(id))
}

pub struct Attacker<'f> {
    fabric: &'f Fabric,
    host: usize,
}

impl<'f> Attacker<'f> {
    /// Disables MAC learning on the attacker's port. Otherwise a spoofed address would divert a member's
    /// traffic, which no endpoint can prevent.
    pub fn new(fabric: &'f Fabric, host: usize) -> Self {
        command(fabric.switch(), &format!("bridge link set dev {} learning off", fabric.port_name(host)));
        Self { fabric, host }
    }

    fn host(&self, index: usize) -> &Host {
        self.fabric.host(index)
    }

    /// Builds a frame that appears to go from member `from` to member `to`.
    pub fn spoof(&self, from: usize, to: usize, datagram: &[u8]) -> Vec<u8> {
        let macs = [self.host(from).mac(), self.host(to).mac()];
        let [from, to] = [from, to].map(|i| SocketAddr::new(self.host(i).addr(), PORT));
        frame::build(macs, from, to, datagram, Checksum::Full)
    }

    pub fn netns(&self) -> &NetNs {
        self.host(self.host).netns()
    }

    pub fn send(&self, frames: &[Vec<u8>]) {
        inject(self.netns(), "eth0", frames);
    }

    /// Sends datagrams to member `to`, spoofed to come from member `from`.
    pub fn send_as(&self, from: usize, to: usize, datagrams: &[Vec<u8>]) {
        let frames: Vec<_> = datagrams.iter().map(|datagram| self.spoof(from, to, datagram)).collect();
        self.send(&frames);
    }
}

/// Returns forgeries of a datagram: without an authentication tag, with guessed tags, signed with a wrong
/// key, and with modified fields under the original tag.
pub fn forgeries(genuine: &[u8]) -> Vec<Vec<u8>> {
    let id = 2 + header(genuine).key_slot() as u32;
    let other = Key::new(id, [0x77; SECRET_BYTES]).unwrap();
    let modified = |edit: &dyn Fn(&mut Header, &mut [u8])| {
        let mut datagram = genuine.to_vec();
        let (header, payload) = Header::mut_from_prefix(&mut datagram).unwrap();
        edit(header, payload);
        datagram
    };
    vec![
        modified(&|h, _| h.auth_tag = 0.into()),
        modified(&|h, _| h.auth_tag = 0x0123_4567_89ab_cdef.into()),
        modified(&|h, _| h.auth_tag = (h.auth_tag.get() ^ 1).into()),
        modified(&|h, payload| other.seal(h, payload)),
        modified(&|h, _| h.last = (h.last.get() ^ 1).max(h.first.get()).into()),
        // In an ack, any other non-zero value would be refused before the tag is checked (L2).
        modified(&|h, _| h.commit = u64::from(h.commit.get() == 0).into()),
    ]
    .into_iter()
    .filter(|forged| forged != genuine)
    .collect()
}

/// Flips the header flag that selects which of the receiver's two key slots verifies the datagram.
pub fn with_other_slot(genuine: &[u8]) -> Vec<u8> {
    let mut datagram = genuine.to_vec();
    Header::mut_from_prefix(&mut datagram).unwrap().0.flags ^= FLAG_KEY_1;
    datagram
}

pub fn header(datagram: &[u8]) -> Header {
    Header::read_from_prefix(datagram).unwrap().0
}

/// Returns one copy of the datagram per byte, with a bit of that byte flipped.
pub fn mutations(datagram: &[u8]) -> Vec<Vec<u8>> {
    let change = |at: usize| {
        let mut changed = datagram.to_vec();
        changed[at] ^= 1 << (at % 8);
        changed
    };
    (0..datagram.len()).map(change).collect()
}
