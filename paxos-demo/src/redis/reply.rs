//! Replies, and their bytes.

/// Which RESP a client speaks.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// What everybody speaks.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `+OK` and its like.
    Simple(&'static str),
    /// The same, with whatever a script says.
    Status(String),
    /// An error; the first word tells its kind.
    Error(String),
    /// A number.
    Integer(i64),
    /// Bytes.
    Bulk(Vec<u8>),
    /// No such key.
    Null,
    /// Nothing of several.
    NullArray,
    /// Several.
    Array(Vec<Reply>),
    /// Names and what belongs to them; an array in RESP2.
    Map(Vec<(&'static str, Reply)>),
}

impl Reply {
    /// Done.
    pub const OK: Self = Self::Simple("OK");

    /// The memory that it takes, about.
    pub(super) fn bytes(&self) -> usize {
        let held = match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(pairs) => pairs.iter().map(|(_, item)| item.bytes()).sum(),
            _ => 0,
        };
        size_of::<Self>() + held
    }
}

/// Appends a reply to `output`.
pub fn write_reply(reply: &Reply, protocol: Protocol, output: &mut Vec<u8>) {
    match reply {
        Reply::Null | Reply::NullArray if protocol == Protocol::Resp3 => output.extend_from_slice(b"_\r\n"),
        Reply::NullArray => output.extend_from_slice(b"*-1\r\n"),
        Reply::Array(items) => {
            write_number(b'*', items.len(), output);
            items.iter().for_each(|item| write_reply(item, protocol, output));
        }
        Reply::Map(pairs) => {
            match protocol {
                Protocol::Resp2 => write_number(b'*', 2 * pairs.len(), output),
                Protocol::Resp3 => write_number(b'%', pairs.len(), output),
            }
            for (name, value) in pairs {
                write_bulk(name.as_bytes(), output);
                write_reply(value, protocol, output);
            }
        }
        Reply::Status(text) => write_line(b'+', text.as_bytes(), output),
        Reply::Simple(text) => write_line(b'+', text.as_bytes(), output),
        Reply::Error(text) => write_line(b'-', text.as_bytes(), output),
        Reply::Integer(number) => write_number(b':', *number, output),
        Reply::Bulk(bytes) => write_bulk(bytes, output),
        Reply::Null => write_line(b'$', b"-1", output),
    }
}

#[inline]
fn write_line(tag: u8, text: &[u8], output: &mut Vec<u8>) {
    output.push(tag);
    output.extend_from_slice(text);
    output.extend_from_slice(b"\r\n");
}

fn write_number(tag: u8, number: impl itoa::Integer, output: &mut Vec<u8>) {
    write_line(tag, itoa::Buffer::new().format(number).as_bytes(), output);
}

pub(super) fn write_bulk(bytes: &[u8], output: &mut Vec<u8>) {
    write_number(b'$', bytes.len(), output);
    output.extend_from_slice(bytes);
    output.extend_from_slice(b"\r\n");
}
