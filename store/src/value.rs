//! The bytes of a value, which snapshots and copies share until one of them changes.

use std::ops::Deref;
use std::sync::Arc;

use super::copy;
use super::pair_hash::BLOCK_BYTES;

/// A value that grows gets room for one more part in this many. The state's limit does not count that room.
const GROWTH_PARTS: usize = 8;

/// A key's value.
#[derive(Clone, Debug)]
pub struct Value(Storage);

#[derive(Clone, Debug)]
enum Storage {
    Exact(Arc<[u8]>),
    /// A long value that has grown has spare capacity, so that an APPEND costs about its own size.
    Growing(Arc<Vec<u8>>),
}

const _: () = assert!(size_of::<Value>() == size_of::<Arc<[u8]>>());

impl Value {
    /// Overwrites the value with one of the same length. Returns false if the lengths differ or the value is shared.
    pub(super) fn overwrite(&mut self, value: &[u8]) -> bool {
        self.len() == value.len() && self.write_in_place(0, value)
    }

    /// Writes `bytes` at `offset`, which must not exceed the length. Returns whether the value has moved to new memory.
    pub(super) fn patch(&mut self, offset: usize, bytes: &[u8]) -> bool {
        if self.write_in_place(offset, bytes) {
            return false;
        }
        let end = offset + bytes.len();
        let parts = [&self[..offset], bytes, self.get(end..).unwrap_or_default()];
        self.0 = if end > self.len().max(BLOCK_BYTES) && !self.is_empty() {
            let mut grown = Vec::with_capacity(end + end / GROWTH_PARTS);
            parts.iter().for_each(|part| copy::append(&mut grown, part));
            Storage::Growing(grown.into())
        } else {
            Storage::Exact(copy::concat(&parts))
        };
        true
    }

    fn write_in_place(&mut self, offset: usize, bytes: &[u8]) -> bool {
        let end = offset + bytes.len();
        let place = match &mut self.0 {
            Storage::Exact(value) => Arc::get_mut(value).and_then(|value| value.get_mut(offset..end)),
            Storage::Growing(value) => {
                Arc::get_mut(value).filter(|value| end <= value.capacity()).map(|value| {
                    value.resize(end.max(value.len()), 0);
                    &mut value[offset..end]
                })
            }
        };
        place.map(|place| copy::overwrite(place, bytes)).is_some()
    }
}

impl From<&[u8]> for Value {
    fn from(value: &[u8]) -> Self {
        Self(Storage::Exact(copy::to_shared(value)))
    }
}

impl Deref for Value {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Storage::Exact(value) => value,
            Storage::Growing(value) => value,
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Value {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_copy_each_byte_a_bounded_number_of_times() {
        let mut value = Value::from(&[0; BLOCK_BYTES][..]);
        let mut copied = 0;
        for _ in 0..10_000 {
            copied += usize::from(value.patch(value.len(), &[1; 100])) * value.len();
        }
        assert!(copied <= (GROWTH_PARTS + 2) * value.len(), "{copied}");
    }

    #[test]
    fn patches_never_change_a_clone() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut value, mut model, mut clones) = (Value::from(&b"a"[..]), b"a".to_vec(), Vec::new());
        for round in 0..500 {
            let offset = if rng.bool() { model.len() } else { rng.usize(..=model.len()) };
            let bytes = vec![round as u8; rng.usize(..300)];
            value.patch(offset, &bytes);
            model.splice(offset..model.len().min(offset + bytes.len()), bytes);
            assert!(*value == *model, "round {round}");
            if rng.u8(..10) == 0 {
                clones.push((value.clone(), model.clone()));
            }
        }
        assert!(clones.iter().all(|(value, model)| **value == **model));
    }
}
