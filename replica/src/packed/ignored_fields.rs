//! Finds the unknown fields that the [deserializer](super::deserializer) cannot see.
//!
//! Serde buffers internally tagged enums, untagged enums and flattened structs, and drops their unknown fields silently. Such a field
//! is missing when the decoded value is encoded again. So are aliases and fields under `skip_serializing_if`, which are harmless.
//! To tell them apart, the input is decoded with the field given twice: serde refuses a duplicate only if it knows the field.

use std::collections::HashMap;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rmp::Marker;
use serde::Serialize;

use super::{pack, skip_token, skip_value, unknown_field};
use crate::digest::HashChain;
use crate::machine::RestoreError;

/// The maximum number of fields tested per command. Each test decodes the whole command.
const TRIALS_MAX: usize = 16;
/// The value given to the duplicated field: a MessagePack extension. A map type such as `HashMap` accepts
/// duplicate keys but rejects this value, so its keys are not mistaken for ignored fields.
const EXTENSION: [u8; 3] = [0xd4, 0x7f, 0];

/// Fails if `decode`, which made `value` from `bytes`, ignored a field.
pub(crate) fn check<T: Serialize>(
    bytes: &[u8],
    value: &T,
    decode: impl Fn(&[u8]) -> Result<T, RestoreError>,
) -> Result<(), RestoreError> {
    if maps(bytes).next().is_none() || encodes_to(value, bytes) {
        return Ok(());
    }
    let Some(encoded) = encode(value) else { return Ok(()) };
    let is_ignored = |field: &Field<'_>| {
        // Check that the result is unchanged, because an untagged enum may decode as another variant instead
        // of failing. Only lengths are compared, because a `HashMap` has no fixed order.
        let trial = || encode(&decode(&field.duplicated_in(bytes)?).ok()?);
        catch_unwind(AssertUnwindSafe(trial))
            .ok()
            .flatten()
            .is_some_and(|reencoded| reencoded.len() == encoded.len())
    };
    match missing_fields(bytes, &encoded).take(TRIALS_MAX).find(is_ignored) {
        Some(field) => Err(unknown_field(field.name)),
        None => Ok(()),
    }
}

struct Field<'a> {
    /// The suffix of the input that starts at the header of the map with this field.
    map: &'a [u8],
    name: &'a str,
}

impl Field<'_> {
    fn duplicated_in(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut entries = self.map;
        let count = rmp::decode::read_map_len(&mut entries).ok()?;
        let mut out = bytes[..bytes.len() - self.map.len()].to_vec();
        rmp::encode::write_map_len(&mut out, count.checked_add(1)?).ok()?;
        rmp::encode::write_str(&mut out, self.name).ok()?;
        out.extend_from_slice(&EXTENSION);
        out.extend_from_slice(entries);
        Some(out)
    }
}

/// Returns the fields whose names occur more often in `bytes` than in `encoded`. If several maps have the
/// same keys, the fields of all but the first come last, so that the limited trials cover distinct fields.
fn missing_fields<'a>(bytes: &'a [u8], encoded: &[u8]) -> impl Iterator<Item = Field<'a>> + use<'a> {
    let mut surplus = HashMap::<&str, i64, ahash::RandomState>::default();
    for (input, step) in [(bytes, 1), (encoded, -1)] {
        maps(input).flat_map(keys).for_each(|name| *surplus.entry(name).or_default() += step);
    }
    surplus.retain(|_, count| *count > 0);
    let (mut fields, mut occurrences) = (Vec::new(), HashMap::<u64, usize>::new());
    for map in maps(bytes).take_while(|_| !surplus.is_empty()) {
        let shape = keys(map).fold(HashChain::default(), |chain, name| chain.bytes(name.as_bytes()));
        let occurrence = occurrences.entry(shape.value()).or_default();
        *occurrence += 1;
        let names = keys(map).filter(|name| surplus.contains_key(name));
        fields.extend(names.map(|name| (*occurrence, Field { map, name })));
    }
    fields.sort_by_key(|(occurrence, _)| *occurrence);
    fields.into_iter().map(|(_, field)| field)
}

/// Every suffix of `bytes` that begins with a map, at any depth.
fn maps(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(bytes), |rest| Some(skip_token(rest)?.1)).filter(|rest| {
        matches!(
            rest.first().copied().map(Marker::from_u8),
            Some(Marker::FixMap(_) | Marker::Map16 | Marker::Map32)
        )
    })
}

/// The string keys of the map at the start of `bytes`.
fn keys(mut bytes: &[u8]) -> impl Iterator<Item = &str> {
    let count = rmp::decode::read_map_len(&mut bytes).unwrap_or(0);
    let entries = std::iter::successors(Some(bytes), |entry| skip_value(skip_value(entry)?));
    entries.take(count as usize).filter_map(|entry| Some(rmp::decode::read_str_from_slice(entry).ok()?.0))
}

fn encode(value: &impl Serialize) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    pack(value, &mut bytes).ok().map(|()| bytes)
}

/// Returns whether `value` encodes to exactly `bytes`. This is the common case, and allocates nothing.
fn encodes_to(value: &impl Serialize, bytes: &[u8]) -> bool {
    struct Expected<'a>(Option<&'a [u8]>);

    impl Write for Expected<'_> {
        #[inline]
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 = self.0.and_then(|rest| rest.strip_prefix(bytes));
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut expected = Expected(Some(bytes));
    value.serialize(&mut rmp_serde::Serializer::new(&mut expected).with_struct_map()).is_ok()
        && expected.0.is_some_and(<[u8]>::is_empty)
}
