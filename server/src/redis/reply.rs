//! Redis replies and their encoding.

/// The RESP version of a connection.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, such as `+OK`.
    Simple(&'static str),
    /// A simple string from a script.
    Status(String),
    /// An error, whose first word is its code.
    Error(String),
    /// A number.
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// The null bulk string.
    Null,
    /// The null array.
    NullArray,
    /// An array.
    Array(Vec<Reply>),
    /// A map, which RESP2 encodes as a flat array.
    Map(Vec<(&'static str, Reply)>),
}

impl Reply {
    /// The `+OK` reply.
    pub const OK: Self = Self::Simple("OK");

    /// Returns the approximate memory use.
    pub(super) fn bytes(&self) -> usize {
        let heap_bytes = match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(pairs) => pairs.iter().map(|(_, item)| item.bytes()).sum(),
            _ => 0,
        };
        size_of::<Self>() + heap_bytes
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
    output.reserve(bytes.len() + 2);
    output.extend_from_slice(bytes);
    output.extend_from_slice(b"\r\n");
}
