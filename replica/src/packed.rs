//! The encoding of application values: MessagePack with field names.

mod deserializer;
pub(crate) mod ignored_fields;
mod some_null;

use std::io::{self, Read, Write};
use std::sync::atomic::Ordering;

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::some_null::SnapshotEncoding;
use self::some_null::{Input, Tracker};
use crate::machine::RestoreError;

/// The nesting limit of a request, because decoding recurses.
const DEPTH_MAX: usize = 128;

/// Why a request or response with a null inside `Some` is refused.
pub(crate) const SOME_NULL: &str = "it holds a value such as `Some(None)`, `Some(())` or, in JSON, NaN, which would arrive as null: \
    use an enum of your own for it";

/// Decodes a value that [`pack`] encoded, and reads no further.
///
/// # Errors
///
/// [`RestoreError::Unreadable`] if the input is malformed, or has a field that `T` lacks and would lose.
/// Unknown fields inside internally tagged enums, untagged enums and flattened structs are ignored,
/// because serde hides them.
pub fn unpack<T: DeserializeOwned>(bytes: &mut dyn Read) -> Result<T, RestoreError> {
    let input = Input::new(bytes);
    deserializer::decode(&mut rmp_serde::Deserializer::new(&input), Some(&input))
}

/// Like [`unpack`] for a request, without copying strings to a buffer first. It ignores what follows the value.
pub(crate) fn unpack_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RestoreError> {
    decode(&mut rmp_serde::Deserializer::from_read_ref(bytes))
}

#[inline]
pub(crate) fn decode<'de, T: DeserializeOwned>(
    reader: impl serde::Deserializer<'de>,
) -> Result<T, RestoreError> {
    deserializer::decode(reader, None)
}

fn unknown_field(field: &str) -> RestoreError {
    RestoreError::Unreadable(format!("this release does not know the field {field}"))
}

/// Encodes a value in the format of commands and responses: MessagePack with field names. That has a single null, so
/// `Some(None)` and `Some(())` become `None`.
///
/// # Errors
///
/// Fails if the value cannot be serialised or `out` returns an error.
pub fn pack<T: Serialize>(value: &T, out: &mut dyn Write) -> io::Result<()> {
    pack_into(value, out, false).map(drop)
}

/// Encodes a state for a snapshot.
pub(crate) fn pack_state<T: Serialize + DeserializeOwned>(state: &T, out: &mut dyn Write) -> io::Result<()> {
    pack_into(state, out, SnapshotEncoding::current().is_exact_for(state)?).map(drop)
}

impl SnapshotEncoding {
    /// Returns whether `state` needs the exact encoding, and may and can use it (M17). Only a trial shows what a type's own
    /// deserializer makes of either encoding. If neither restores the state, the plain one at least decodes.
    pub(crate) fn is_exact_for<T: Serialize + DeserializeOwned>(&self, state: &T) -> io::Result<bool> {
        let restores = |is_exact| {
            let encode = |state: &T, out: &mut Vec<u8>| pack_into(state, out, is_exact);
            let count = |state: &T| pack_into(state, io::sink(), is_exact);
            check_somes(state, &mut Vec::new(), encode, count, |mut bytes| unpack(&mut bytes).ok()).is_ok()
        };
        if pack_into(state, io::sink(), false)? == 0 || restores(false) {
            return Ok(false);
        }
        let is_exact = !self.is_plain_only && restores(true);
        self.has_lost_some.fetch_or(!is_exact, Ordering::Relaxed);
        Ok(is_exact)
    }
}

/// Encodes a value, and returns how many of its `Some`s hold a null.
#[inline]
pub(crate) fn pack_into(value: &impl Serialize, out: impl Write, is_exact: bool) -> io::Result<u64> {
    let mut out = rmp_serde::Serializer::new(out).with_struct_map();
    Tracker::new(is_exact).serialize(value, &mut out).map_err(io::Error::other)
}

/// Appends a request or response in the plain encoding, and fails if that loses a `Some`.
#[inline]
pub(crate) fn pack_checked<T: Serialize + DeserializeOwned>(value: &T, out: &mut Vec<u8>) -> io::Result<()> {
    let encode = |value: &T, out: &mut Vec<u8>| pack_into(value, out, false);
    check_somes(
        value,
        out,
        encode,
        |value| pack_into(value, io::sink(), false),
        |bytes| unpack_slice(bytes).ok(),
    )
}

/// Like [`pack_checked`], in JSON.
pub(crate) fn pack_json_checked<T: Serialize + DeserializeOwned>(
    value: &T,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let encode = |value: &T, out: &mut Vec<u8>| {
        Ok(Tracker::new(false).serialize(value, &mut serde_json::Serializer::new(out))?)
    };
    check_somes(
        value,
        out,
        encode,
        |value| encode(value, &mut Vec::new()),
        |bytes| serde_json::from_slice(bytes).ok(),
    )
}

/// A null inside `Some` survives if the type's own deserializer restores that `Some`, so such a value is decoded to find out.
#[inline]
fn check_somes<T>(
    value: &T,
    out: &mut Vec<u8>,
    encode: impl Fn(&T, &mut Vec<u8>) -> io::Result<u64>,
    count: impl Fn(&T) -> io::Result<u64>,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> io::Result<()> {
    let start = out.len();
    let somes = encode(value, out)?;
    let is_restored = |decoded| count(&decoded).is_ok_and(|restored| restored == somes);
    match somes == 0 || decode(&out[start..]).is_some_and(is_restored) {
        true => Ok(()),
        false => Err(io::Error::other(SOME_NULL)),
    }
}

/// Returns whether the nesting is within [`DEPTH_MAX`]. One untrusted datagram could otherwise overflow the
/// stack. Truncated input is left for [`unpack`] to reject.
pub(crate) fn is_shallow(mut bytes: &[u8]) -> bool {
    if bytes.len() <= DEPTH_MAX {
        return true;
    }
    // The number of remaining values at each level.
    let mut remaining_per_level: Vec<u64> = Vec::new();
    while let Some((children, rest)) = skip_token(bytes) {
        bytes = rest;
        if let Some(left) = remaining_per_level.last_mut() {
            *left -= 1;
        }
        if children > 0 {
            remaining_per_level.push(children);
        }
        while remaining_per_level.last() == Some(&0) {
            remaining_per_level.pop();
        }
        if remaining_per_level.len() > DEPTH_MAX {
            return false;
        }
    }
    true
}

/// Skips a scalar or the header of a container. Returns the number of values inside it, and the remaining bytes.
#[inline]
fn skip_token(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (&marker, rest) = bytes.split_first()?;
    let (children, skipped) = match Marker::from_u8(marker) {
        Marker::FixArray(length) => (length.into(), 0),
        Marker::FixMap(length) => (2 * u64::from(length), 0),
        Marker::Array16 => (read_be(rest, 2), 2),
        Marker::Array32 => (read_be(rest, 4), 4),
        Marker::Map16 => (2 * read_be(rest, 2), 2),
        Marker::Map32 => (2 * read_be(rest, 4), 4),
        Marker::FixStr(length) => (0, length.into()),
        Marker::Str8 | Marker::Bin8 => (0, 1 + read_be(rest, 1)),
        Marker::Str16 | Marker::Bin16 => (0, 2 + read_be(rest, 2)),
        Marker::Str32 | Marker::Bin32 => (0, 4 + read_be(rest, 4)),
        Marker::Ext8 => (0, 2 + read_be(rest, 1)),
        Marker::Ext16 => (0, 3 + read_be(rest, 2)),
        Marker::Ext32 => (0, 5 + read_be(rest, 4)),
        Marker::U8 | Marker::I8 => (0, 1),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => (0, 2),
        Marker::FixExt2 => (0, 3),
        Marker::U32 | Marker::I32 | Marker::F32 => (0, 4),
        Marker::FixExt4 => (0, 5),
        Marker::U64 | Marker::I64 | Marker::F64 => (0, 8),
        Marker::FixExt8 => (0, 9),
        Marker::FixExt16 => (0, 17),
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => (0, 0),
        Marker::Reserved => return None,
    };
    Some((
        children,
        usize::try_from(skipped).ok().and_then(|skipped| rest.get(skipped..)).unwrap_or_default(),
    ))
}

/// Returns the bytes after the first value.
pub(crate) fn skip_value(mut bytes: &[u8]) -> Option<&[u8]> {
    let mut values: u64 = 1;
    while values > 0 {
        let (children, rest) = skip_token(bytes)?;
        (values, bytes) = (values - 1 + children, rest);
    }
    Some(bytes)
}

fn read_be(bytes: &[u8], width: usize) -> u64 {
    bytes.iter().take(width).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Serialize, Deserialize)]
    enum Tree {
        Leaf(String),
        Node(Vec<u64>, Box<Tree>),
    }

    fn packed(levels: usize) -> Vec<u8> {
        let mut tree = Tree::Leaf("leaf".repeat(20));
        for level in 0..levels {
            tree = Tree::Node((0..level as u64 * 40).collect(), Box::new(tree));
        }
        let mut bytes = Vec::new();
        pack(&tree, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn depth_limit_ignores_length() {
        // Each tree level nests twice: a map for the variant and an array for its fields.
        assert!(is_shallow(&packed(63)));
        assert!(!is_shallow(&packed(64)));
        assert!(is_shallow(&packed(2).repeat(1000)), "consecutive values are not nested");
        let mut all = Vec::new();
        pack(&(1u8, -7i64, 1.5f32, 2.5f64, "x".repeat(70_000), vec![0u16; 70_000]), &mut all).unwrap();
        assert!(is_shallow(&all));
    }

    #[test]
    fn deep_nesting_is_rejected() {
        for marker in [0x91, 0x81] {
            assert!(!is_shallow(&vec![marker; 1 << 20]));
        }
        assert!(!is_shallow(&[0xdd, 0xff, 0xff, 0xff, 0xff].repeat(1000)));
        for cut in 0..200 {
            is_shallow(&packed(10)[..cut]);
        }
    }
}
