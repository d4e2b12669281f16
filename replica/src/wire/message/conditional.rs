//! Conditional writes, which the leader appends to the log only in a given view or after a given earlier write (W1, W2).
//!
//! The conditions precede an ordinary request or fragment, and are not logged.

use bytes::BufMut;
use electrode::types::View;
use zerocopy::byteorder::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{ClientRequest, Fragment, READ, TAG_CLIENT_REQUEST, TAG_CONDITIONAL, TAG_FRAGMENT};
use crate::wire::fields::{MessageError, check_reserved, split};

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

/// What follows the conditions.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// A whole request.
    Request(ClientRequest<'a>),
    /// A fragment of one.
    Fragment(Fragment<'a>),
}

/// The conditions of a write.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Only the leader of this view may admit the write.
    pub view: Option<View>,
    /// The session and number of the write that must precede it.
    pub after: Option<(u64, u64)>,
}

impl Conditions {
    pub(crate) const BYTES: usize = size_of::<Header>();

    pub(super) fn parse(datagram: &[u8]) -> Result<(Self, Write<'_>), MessageError> {
        let what = "conditional write";
        let (header, rest) = split::<Header>(what, datagram)?;
        let conditions = Self {
            view: (header.has_view == 1).then(|| View(header.view.get())),
            after: (header.after_client != 0)
                .then(|| (header.after_client.get(), header.after_request.get())),
        };
        let write = match *rest.first().ok_or(MessageError::Empty)? {
            TAG_CLIENT_REQUEST => Write::Request(ClientRequest::parse(rest)?),
            TAG_FRAGMENT => Write::Fragment(Fragment::parse(rest)?),
            tag => return Err(MessageError::UnknownTag(tag)),
        };
        let (Write::Request(ClientRequest { request, .. }) | Write::Fragment(Fragment { request, .. })) =
            write;
        check_reserved(what, conditions.header().as_bytes() == header.as_bytes() && request & READ == 0)?;
        Ok((conditions, write))
    }

    /// Appends the conditions. The request or fragment follows.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_slice(self.header().as_bytes());
    }

    fn header(self) -> Header {
        let (client, request) = self.after.unwrap_or_default();
        Header {
            tag: TAG_CONDITIONAL,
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
            assert!((0..bytes.len()).all(|cut| Conditions::parse(&bytes[..cut]).is_err()));
            assert!(Conditions::parse(&encoded(conditions, READ | 1)).is_err());
        }
        for at in (0..8).chain(16..Conditions::BYTES) {
            let mut bytes = encoded(none, 1);
            bytes[at] = 2;
            assert!(Conditions::parse(&bytes).is_err(), "byte {at}");
        }
    }
}
