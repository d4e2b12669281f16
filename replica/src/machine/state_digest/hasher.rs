//! Hashes serde values so that equal values have equal hashes, regardless of the iteration order of hash tables.
//!
//! Serde serialises a `HashSet` and a `Vec` alike, so element order counts only if the type's name is that of
//! a list. Empty values hash to 0, and a struct skips such fields, so a new field with an empty default
//! changes no digest.

use std::any::type_name;
use std::fmt;
use std::io::{self, Write};

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize};

use crate::digest::HashChain;
use crate::machine::on_disk::MachineError;

/// The hasher makes a zero-length write to its output after this many values. That reports progress and lets
/// the node cancel the scan.
const VALUES_PER_WRITE: u64 = 256;

/// Collects the items of a [`StateDigest`](super::StateDigest).
#[non_exhaustive]
pub struct StateHasher<'a> {
    out: &'a mut dyn Write,
    sum: u64,
    values: u64,
}

impl<'a> StateHasher<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        Self { out, sum: 0, values: 0 }
    }

    /// Adds an item, such as a row. The order of items, and that within their maps and sets, does not count.
    ///
    /// # Errors
    ///
    /// Fails if the item cannot be serialised, or if the node is stopping.
    pub fn add<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), MachineError> {
        self.sum = self.sum.wrapping_add(hash_pair(0, self.hash(item, false)?));
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<()> {
        self.out.write_all(&self.sum.to_le_bytes())
    }

    fn hash<T: Serialize + ?Sized>(&mut self, value: &T, is_converted: bool) -> Result<u64, Error> {
        self.values += 1;
        if self.values.is_multiple_of(VALUES_PER_WRITE) {
            self.out.write(&[]).map(drop).map_err(Error::custom)?;
        }
        value.serialize(Value {
            hasher: self,
            type_name: type_name::<T>(),
            is_converted,
            is_ordered: true,
            position: 0,
            sum: 0,
        })
    }
}

impl fmt::Debug for StateHasher<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateHasher")
    }
}

fn hash_pair(key: u64, value: u64) -> u64 {
    HashChain::default().word(key).word(value).value()
}

fn bytes(bytes: impl AsRef<[u8]>) -> u64 {
    if bytes.as_ref().is_empty() { 0 } else { HashChain::default().bytes(bytes.as_ref()).value() }
}

/// Returns the name of a type without its path, its generic parameters and any enclosing references or smart pointers.
fn base_name(name: &str) -> &str {
    let name = name.trim_start_matches('&');
    let (path, parameters) = name.split_once('<').unwrap_or((name, ""));
    match path.rsplit(':').next().unwrap_or(path).trim_end_matches('>') {
        _ if name.starts_with('[') => "Vec",
        _ if name.ends_with("__SerializeWith") => "",
        "Arc" | "Rc" | "Box" => base_name(parameters),
        base => base,
    }
}

/// The serializer of one value.
struct Value<'a, 'b> {
    hasher: &'a mut StateHasher<'b>,
    type_name: &'static str,
    /// Whether the value was converted from another type for serialisation, as with `#[serde(into)]`. Its
    /// lists may then come from hash tables, so their order is ignored.
    is_converted: bool,
    is_ordered: bool,
    /// The index of the next element, or the hash of the last key.
    position: u64,
    sum: u64,
}

impl Value<'_, '_> {
    fn with_serde_name(self, name: &str, variant: &str) -> Self {
        Self {
            is_converted: self.is_converted || base_name(self.type_name) != name,
            sum: bytes(variant),
            ..self
        }
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum =
            self.sum.wrapping_add(hash_pair(self.position, self.hasher.hash(value, self.is_converted)?));
        self.position = self.position.wrapping_add(self.is_ordered.into());
        Ok(())
    }

    fn unnamed_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.position += 1;
        self.field(self.position.to_le_bytes(), value)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        if let hash @ 1.. = self.hasher.hash(value, self.is_converted)? {
            self.sum = self.sum.wrapping_add(hash_pair(bytes(name), hash));
        }
        Ok(())
    }
}

macro_rules! scalars {
    ($($($method:ident: $type:ty),+ => $hash:expr;)*) => {$($(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok($hash(value.into()))
        }
    )+)*};
}

impl ser::Serializer for Value<'_, '_> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool: bool, serialize_char: char, serialize_u8: u8, serialize_u16: u16 => |n: u64| n;
        serialize_u32: u32, serialize_u64: u64 => |n: u64| n;
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64 => i64::cast_unsigned;
        serialize_u128: u128 => |n: u128| u64::try_from(n).unwrap_or(bytes(n.to_le_bytes()));
        serialize_i128: i128 => |n: i128| u64::try_from(n).unwrap_or(bytes(n.to_le_bytes()));
        serialize_f32: f32, serialize_f64: f64 => |n: f64| if n.is_nan() { u64::MAX } else { n.to_bits() };
        serialize_str: &str => |text: &str| bytes(text);
        serialize_bytes: &[u8] => |value: &[u8]| bytes(value);
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        self.serialize_newtype_variant("Option", 1, "", value)
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(0)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<u64, Error> {
        Ok(0)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<u64, Error> {
        Ok(bytes(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<u64, Error> {
        let this = self.with_serde_name(name, "");
        this.hasher.hash(value, this.is_converted)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<u64, Error> {
        let mut this = self.with_serde_name(name, variant);
        this.element(value).map(|()| this.sum)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        let is_list = matches!(base_name(self.type_name), "Vec" | "VecDeque" | "Vector" | "GenericVector");
        Ok(Self {
            is_ordered: is_list && !self.is_converted,
            is_converted: self.is_converted || !is_list,
            ..self
        })
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        let is_tuple = self.type_name.trim_start_matches('&').starts_with(['(', '[']);
        Ok(Self { is_converted: self.is_converted || !is_tuple, ..self })
    }

    fn serialize_tuple_struct(self, name: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with_serde_name(name, ""))
    }

    fn serialize_tuple_variant(self, name: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with_serde_name(name, variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(Self { is_converted: self.is_converted || !base_name(self.type_name).ends_with("Map"), ..self })
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with_serde_name(name, ""))
    }

    fn serialize_struct_variant(self, name: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with_serde_name(name, variant))
    }
}

macro_rules! compounds {
    ($($trait:ident::$method:ident($($name:ident)?) => $add:ident;)*) => {$(
        impl ser::$trait for Value<'_, '_> {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                self.$add($($name,)? value)
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.sum)
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element() => element;
    SerializeTuple::serialize_element() => unnamed_field;
    SerializeTupleStruct::serialize_field() => unnamed_field;
    SerializeTupleVariant::serialize_field() => element;
    SerializeStruct::serialize_field(name) => field;
    SerializeStructVariant::serialize_field(name) => field;
}

impl ser::SerializeMap for Value<'_, '_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.hasher.hash(key, self.is_converted).map(|hash| self.position = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.element(value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};

    use serde::{Serialize, Serializer};

    fn digest(value: impl Serialize + Send + 'static) -> u64 {
        crate::StateDigest::new(0, move |hasher| hasher.add(&value)).compute().unwrap()
    }

    #[derive(Clone, Serialize)]
    #[serde(into = "Listed")]
    struct Converted(HashSet<u8>);

    #[derive(Serialize)]
    struct Listed {
        items: Vec<u8>,
    }

    impl From<Converted> for Listed {
        fn from(set: Converted) -> Self {
            Self { items: Vec::from_iter(set.0) }
        }
    }

    #[derive(Serialize)]
    struct Tables(
        HashMap<u8, HashSet<u8>>,
        BinaryHeap<u8>,
        Converted,
        #[serde(serialize_with = "as_list")] HashSet<u8>,
    );

    fn as_list<S: Serializer>(set: &HashSet<u8>, out: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(set).serialize(out)
    }

    #[test]
    fn hash_table_order_is_ignored() {
        let digest_of = |items: Vec<u8>| {
            let set = || HashSet::from_iter(items.clone());
            digest(Tables(
                items.iter().map(|key| (*key, set())).collect(),
                items.clone().into(),
                Converted(set()),
                set(),
            ))
        };
        assert_eq!(digest_of((0..50).collect()), digest_of((0..50).rev().collect()));
        assert_ne!(digest_of((0..50).collect()), digest_of((1..50).collect()));
    }

    #[test]
    fn different_values_differ() {
        let nested =
            |items: [u8; 2]| digest(HashMap::from([(1, Some(Box::new(Listed { items: items.into() })))]));
        assert_ne!(nested([1, 2]), nested([2, 1]));
        assert_ne!(digest(VecDeque::from([1, 2])), digest(VecDeque::from([2, 1])));
        assert_ne!(digest(HashMap::from([(1, 2), (3, 4)])), digest(HashMap::from([(1, 4), (3, 2)])));
        assert_ne!(digest(vec![0]), digest(vec![0, 0]));
        assert_ne!(digest((0, 1)), digest((1, 0)));
        assert_ne!(digest(Some(0)), digest(None::<u8>));
        assert_ne!(digest(Ok::<u8, u8>(1)), digest(Err::<u8, u8>(1)));
    }

    #[test]
    fn a_new_field_counts_once_it_is_not_empty() {
        #[derive(Serialize)]
        struct WithNewFields {
            note: &'static str,
            counts: [u64; 2],
            items: Vec<u8>,
        }
        let digests = ["", "a"].map(|note| digest(WithNewFields { note, counts: [0; 2], items: vec![1] }));
        assert_eq!(digests.map(|new| new == digest(Listed { items: vec![1] })), [true, false]);
    }
}
