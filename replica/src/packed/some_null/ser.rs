//! A serializer that passes everything on to another, and notices each null inside `Some`.

use std::cell::Cell;

use serde::ser::{self, Error as _, Serialize, Serializer};

use super::{EXTENSION, leading_options};

/// The state of one value's encoding.
pub(in crate::packed) struct Tracker {
    is_exact: bool,
    somes_around_nulls: Cell<u64>,
}

impl Tracker {
    pub(crate) fn new(is_exact: bool) -> Self {
        Self { is_exact, somes_around_nulls: Cell::new(0) }
    }

    /// Serialises `value`, and returns how many of its `Some`s hold a null.
    #[inline]
    pub(crate) fn serialize<S: Serializer>(self, value: &impl Serialize, out: S) -> Result<u64, S::Error> {
        Tracked { inner: value, somes: Somes::default(), tracker: &self }.serialize(out)?;
        Ok(self.somes_around_nulls.get())
    }
}

/// The `Some`s directly around a value.
#[derive(Copy, Clone, Default)]
struct Somes {
    count: u8,
    leading_options: u8,
}

/// Wraps a value, a serializer, or the serializer of a compound value.
struct Tracked<'a, T> {
    inner: T,
    somes: Somes,
    tracker: &'a Tracker,
}

impl<'a, T> Tracked<'a, T> {
    #[inline]
    fn child<U>(&self, inner: U) -> Tracked<'a, U> {
        Tracked { inner, somes: Somes::default(), tracker: self.tracker }
    }
}

impl<T: Serialize + ?Sized> Serialize for Tracked<'_, &T> {
    #[inline]
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Tracked { inner, somes: self.somes, tracker: self.tracker })
    }
}

struct ExtensionData([u8; 2]);

impl Serialize for ExtensionData {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&self.0)
    }
}

impl<S: Serializer> Tracked<'_, S> {
    fn null(self, plain: impl FnOnce(S) -> Result<S::Ok, S::Error>) -> Result<S::Ok, S::Error> {
        let (Somes { count, leading_options }, total) = (self.somes, &self.tracker.somes_around_nulls);
        total.set(total.get() + u64::from(count));
        if count == 0 || !self.tracker.is_exact {
            return plain(self.inner);
        }
        let extension = (EXTENSION as i8, ExtensionData([count, leading_options]));
        self.inner.serialize_newtype_struct(rmp_serde::MSGPACK_EXT_STRUCT_NAME, &extension)
    }

    /// JSON writes null for infinity and NaN.
    fn check_float(&self, is_finite: bool) -> Result<(), S::Error> {
        match is_finite || !self.inner.is_human_readable() {
            true => Ok(()),
            false => Err(S::Error::custom(crate::packed::SOME_NULL)),
        }
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty)),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            self.inner.$method(value)
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $compound:ident),*) => {$(
        type $compound = Tracked<'a, S::$compound>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            Ok(Tracked { inner: self.inner.$method($($argument),*)?, somes: Somes::default(), tracker: self.tracker })
        }
    )*};
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Tracked<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    scalars! {
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128)
    }

    compounds! {
        serialize_seq(length: Option<usize>) -> SerializeSeq,
        serialize_map(length: Option<usize>) -> SerializeMap,
        serialize_tuple(length: usize) -> SerializeTuple,
        serialize_struct(name: Name, length: usize) -> SerializeStruct,
        serialize_tuple_struct(name: Name, length: usize) -> SerializeTupleStruct,
        serialize_tuple_variant(name: Name, index: u32, variant: Name, length: usize) -> SerializeTupleVariant,
        serialize_struct_variant(name: Name, index: u32, variant: Name, length: usize) -> SerializeStructVariant
    }

    fn serialize_f32(self, value: f32) -> Result<S::Ok, S::Error> {
        self.check_float(value.is_finite())?;
        self.inner.serialize_f32(value)
    }

    fn serialize_f64(self, value: f64) -> Result<S::Ok, S::Error> {
        self.check_float(value.is_finite())?;
        self.inner.serialize_f64(value)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.null(S::serialize_none)
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.null(S::serialize_unit)
    }

    /// This is null in JSON, and an empty array in MessagePack.
    fn serialize_unit_struct(self, name: Name) -> Result<S::Ok, S::Error> {
        match self.inner.is_human_readable() {
            true => self.null(|inner| inner.serialize_unit_struct(name)),
            false => self.inner.serialize_unit_struct(name),
        }
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let somes = match self.somes.count {
            0 if self.tracker.is_exact => Somes { count: 1, leading_options: 1 + leading_options::<T>() },
            count => Somes { count: count.checked_add(1).ok_or_else(too_deep::<S>)?, ..self.somes },
        };
        self.inner.serialize_some(&Tracked { inner: value, somes, tracker: self.tracker })
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.inner.serialize_newtype_struct(
            name,
            &Tracked { inner: value, somes: self.somes, tracker: self.tracker },
        )
    }

    fn serialize_unit_variant(self, name: Name, index: u32, variant: Name) -> Result<S::Ok, S::Error> {
        self.inner.serialize_unit_variant(name, index, variant)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = self.child(value);
        self.inner.serialize_newtype_variant(name, index, variant, &value)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

fn too_deep<S: Serializer>() -> S::Error {
    S::Error::custom("more than 255 `Some`s are directly inside each other")
}

macro_rules! compound_serializers {
    ($($compound:ident: $($method:ident($($key:ident)?))+;)*) => {$(
        impl<S: ser::$compound> ser::$compound for Tracked<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(
                #[inline]
                fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                    let value = self.child(value);
                    self.inner.$method($($key,)? &value)
                }
            )+

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

compound_serializers! {
    SerializeSeq: serialize_element();
    SerializeMap: serialize_key() serialize_value();
    SerializeTuple: serialize_element();
    SerializeStruct: serialize_field(key);
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStructVariant: serialize_field(key);
}
