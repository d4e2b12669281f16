//! Hides the differences between raft-rs's two codecs, which have the same wire format.

use bytes::Bytes;
#[cfg(not(prost_codec))]
use protobuf::ProtobufEnum as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// The traits through which raft-rs 0.7.0 encodes, with either codec. Later versions export their own
/// `protocompat`, which shadows this one after `use raft::*`. So this crate depends on no version of prost.
#[cfg(prost_codec)]
#[allow(unused_imports)]
mod protocompat {
    pub(super) use protobuf::Message as PbMessageExt;
}

/// A protobuf message of raft-rs.
pub(crate) trait Codec: Sized {
    fn encoded_bytes(&self) -> usize;
    fn to_bytes(&self) -> Option<Vec<u8>>;
    fn from_bytes(bytes: Bytes) -> Option<Self>;
}

#[cfg(not(prost_codec))]
impl<M: protobuf::Message> Codec for M {
    fn encoded_bytes(&self) -> usize {
        self.compute_size() as usize
    }

    fn to_bytes(&self) -> Option<Vec<u8>> {
        self.write_to_bytes().ok()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::parse_from_carllerche_bytes(&bytes).ok()
    }
}

#[cfg(prost_codec)]
macro_rules! impl_codec {
    ($($type:ty),*) => {$(
        #[allow(unused_imports)]
        impl Codec for $type {
            fn encoded_bytes(&self) -> usize {
                use raft::*;
                protocompat::PbMessageExt::compute_size(self) as usize
            }

            fn to_bytes(&self) -> Option<Vec<u8>> {
                use raft::*;
                protocompat::PbMessageExt::write_to_bytes(self).ok()
            }

            fn from_bytes(bytes: Bytes) -> Option<Self> {
                use raft::*;
                let mut value = Self::default();
                protocompat::PbMessageExt::merge_from_bytes(&mut value, &bytes).ok().map(|()| value)
            }
        }
    )*};
}

#[cfg(prost_codec)]
impl_codec!(Entry, Message, raft::eraftpb::ConfChangeV2);

pub(crate) fn entry_type(number: i32) -> Option<EntryType> {
    EntryType::from_i32(number)
}

/// Decodes an entry. prost accepts an unknown type, on which raft-rs would panic.
#[allow(clippy::unnecessary_cast, reason = "the field's type depends on the codec")]
pub(crate) fn decode_entry(bytes: Bytes) -> Option<Entry> {
    Entry::from_bytes(bytes).filter(|entry| entry_type(entry.entry_type as i32).is_some())
}

/// Like [`decode_entry`], for a message.
#[allow(clippy::unnecessary_cast, reason = "the fields' types depend on the codec")]
pub(crate) fn decode_message(bytes: Bytes) -> Option<Message> {
    Message::from_bytes(bytes).filter(|message| {
        MessageType::from_i32(message.msg_type as i32).is_some()
            && message.entries.iter().all(|entry| entry_type(entry.entry_type as i32).is_some())
    })
}

pub(crate) fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    let mut message = Message { from, to, term, ..Message::default() };
    message.set_msg_type(kind);
    message
}
