//! Conditional writes, which the leader appends to the log only in a given view or after a given earlier write (W1, W2).
//!
//! The conditions precede an ordinary request or fragment, and are not logged. Releases before 0.1.2 drop the whole datagram, so they
//! never admit such a write unchecked.

use bytes::BufMut;
use electrode::types::View;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{ClientRequest, Fragment, Packet, READ};

const TAG: u8 = 18;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    tag: u8,
    has_view: u8,
    reserved: [u8; 6],
    after_client: U64,
    after_request: U64,
    view: U64,
}

#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// Only the leader of this view may admit the write.
    pub view: Option<View>,
    /// The session and number of the write that must precede it.
    pub after: Option<(u64, u64)>,
}

impl Conditions {
    pub const BYTES: usize = size_of::<Header>();

    /// Returns the conditions with their request or fragment, or `None` for any other datagram.
    pub fn parse(datagram: &[u8]) -> Option<(Self, Packet<'_>)> {
        let (header, rest) = Header::ref_from_prefix(datagram).ok()?;
        let conditions = Self {
            view: (header.has_view == 1).then(|| View(header.view.get())),
            after: (header.after_client != 0)
                .then(|| (header.after_client.get(), header.after_request.get())),
        };
        let packet = Packet::parse(rest).ok()?;
        let (Packet::Request(ClientRequest { request, .. }) | Packet::Part(Fragment { request, .. })) =
            packet
        else {
            return None;
        };
        let is_canonical = conditions.header().as_bytes() == header.as_bytes();
        (is_canonical && request & READ == 0).then_some((conditions, packet))
    }

    /// Appends the conditions. The request or fragment follows.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_slice(self.header().as_bytes());
    }

    fn header(self) -> Header {
        let (client, request) = self.after.unwrap_or_default();
        Header {
            tag: TAG,
            has_view: self.view.is_some().into(),
            reserved: [0; 6],
            after_client: client.into(),
            after_request: request.into(),
            view: self.view.map_or(0, |view| view.0).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(conditions: Conditions, request: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        conditions.encode(&mut bytes);
        ClientRequest { client: 1, request, attempt: 1, command: b"c" }.encode(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn parsing_is_strict() {
        let (none, both) = (Conditions::default(), Conditions { view: Some(View(0)), after: Some((7, 8)) });
        for conditions in [none, both] {
            let bytes = encoded(conditions, 1);
            assert_eq!(Conditions::parse(&bytes).unwrap().0, conditions);
            assert!(Packet::parse(&bytes).is_err(), "older releases drop it");
            assert!((0..bytes.len()).all(|cut| Conditions::parse(&bytes[..cut]).is_none()));
            assert_eq!(Conditions::parse(&encoded(conditions, READ | 1)), None);
        }
        for at in (0..8).chain(16..Conditions::BYTES) {
            let mut bytes = encoded(none, 1);
            bytes[at] = 2;
            assert_eq!(Conditions::parse(&bytes), None, "byte {at}");
        }
    }
}
