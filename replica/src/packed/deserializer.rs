//! A deserializer that wraps that of MessagePack or JSON. It notices the fields that a type ignores, and reads the options of
//! the [exact encoding](super::some_null). It passes everything else on, so it accepts whatever the format accepts.

use std::cell::{OnceCell, RefCell};
use std::fmt;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use super::some_null::{Input, Next, leading_options};
use super::unknown_field;
use crate::machine::RestoreError;

/// A longer string is taken for data, and is not copied in case it names a field.
const NAME_BYTES_MAX: usize = 128;

/// Decodes a value, and fails if its type ignores a field. For the exact encoding, pass the `input` that `inner` reads from.
#[inline]
pub(super) fn decode<'de, 'input, T: DeserializeOwned>(
    inner: impl Deserializer<'de>,
    input: Option<&'input Input<'input>>,
) -> Result<T, RestoreError> {
    let context = Context { input, last_name: RefCell::default(), ignored: OnceCell::new() };
    let value = T::deserialize(Wrapped { inner, context: &context })
        .map_err(|error| RestoreError::Unreadable(error.to_string()))?;
    context.ignored.get().map_or(Ok(value), |field| Err(unknown_field(field)))
}

struct Context<'input> {
    input: Option<&'input Input<'input>>,
    /// The last string that was read. When a type ignores a value, this is the name of its field.
    last_name: RefCell<String>,
    /// The first field that was ignored.
    ignored: OnceCell<String>,
}

impl Context<'_> {
    #[inline]
    fn on_string(&self, string: &str) {
        if string.len() <= NAME_BYTES_MAX {
            string.clone_into(&mut self.last_name.borrow_mut());
        }
    }
}

/// Wraps a deserializer, a visitor, a seed, or the access to a compound value.
struct Wrapped<'a, 'input, T> {
    inner: T,
    context: &'a Context<'input>,
}

macro_rules! forward_requests {
    ($($method:ident($($argument:ident: $type:ty),*)),*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* inner: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* Wrapped { inner, context: self.context })
        }
    )*};
}

/// Their visitors get no deserializer, so they need no wrapper.
macro_rules! forward_scalar_requests {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

type Name = &'static str;

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Wrapped<'_, '_, D> {
    type Error = D::Error;

    forward_scalar_requests! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64 deserialize_unit
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_bytes deserialize_byte_buf
    }

    forward_requests! {
        deserialize_str(), deserialize_string(), deserialize_identifier(),
        deserialize_seq(), deserialize_map(), deserialize_tuple(length: usize),
        deserialize_unit_struct(name: Name), deserialize_newtype_struct(name: Name),
        deserialize_tuple_struct(name: Name, length: usize),
        deserialize_struct(name: Name, fields: &'static [Name]),
        deserialize_enum(name: Name, variants: &'static [Name])
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.context.ignored.get_or_init(|| self.context.last_name.take());
        self.inner.deserialize_ignored_any(visitor)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, inner: V) -> Result<V::Value, D::Error> {
        let Some(input) = self.context.input else {
            return self.inner.deserialize_option(Wrapped { inner, context: self.context });
        };
        let options = leading_options::<V::Value>().max(1);
        match input.take_option(Some(options)).map_err(D::Error::custom)? {
            Next::None => inner.visit_none(),
            Next::Some | Next::Other => inner.visit_some(self),
        }
    }

    /// Serde buffers flattened structs and untagged or internally tagged enums through this method.
    fn deserialize_any<V: Visitor<'de>>(self, inner: V) -> Result<V::Value, D::Error> {
        let next = self.context.input.map_or(Ok(Next::Other), |input| input.take_option(None));
        match next.map_err(D::Error::custom)? {
            Next::None => inner.visit_none(),
            Next::Some => inner.visit_some(self),
            Next::Other => self.inner.deserialize_any(Wrapped { inner, context: self.context }),
        }
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! forward_scalars {
    ($($method:ident($($value:ident: $type:ty)?)),*) => {$(
        #[inline]
        fn $method<E: Error>(self, $($value: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

macro_rules! forward_strings {
    ($($method:ident($type:ty)),*) => {$(
        #[inline]
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.context.on_string(value.as_ref());
            self.inner.$method(value)
        }
    )*};
}

macro_rules! forward_compounds {
    ($($method:ident($access:ident)),*) => {$(
        #[inline]
        fn $method<A: $access<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
            self.inner.$method(Wrapped { inner, context: self.context })
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Wrapped<'_, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_scalars! {
        visit_unit(), visit_none(), visit_bool(value: bool), visit_f32(value: f32), visit_f64(value: f64),
        visit_i8(value: i8), visit_i16(value: i16), visit_i32(value: i32), visit_i64(value: i64),
        visit_u8(value: u8), visit_u16(value: u16), visit_u32(value: u32), visit_u64(value: u64),
        visit_i128(value: i128), visit_u128(value: u128), visit_char(value: char),
        visit_bytes(value: &[u8]), visit_borrowed_bytes(value: &'de [u8]), visit_byte_buf(value: Vec<u8>)
    }

    forward_strings!(visit_str(&str), visit_borrowed_str(&'de str), visit_string(String));

    forward_compounds! {
        visit_some(Deserializer), visit_newtype_struct(Deserializer),
        visit_seq(SeqAccess), visit_map(MapAccess), visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Wrapped<'_, '_, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Wrapped { inner, context: self.context })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Wrapped<'_, '_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(Wrapped { inner, context: self.context })
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Wrapped<'_, '_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(Wrapped { inner, context: self.context })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(Wrapped { inner, context: self.context })
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'input, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Wrapped<'a, 'input, A> {
    type Error = A::Error;
    type Variant = Wrapped<'a, 'input, A::Variant>;

    /// The seed gets no wrapper, because the inner deserializer may already have read the start of the variant's name.
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, inner) = self.inner.variant_seed(seed)?;
        Ok((name, Wrapped { inner, context: self.context }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Wrapped<'_, '_, A> {
    type Error = A::Error;

    forward_requests!(tuple_variant(length: usize), struct_variant(fields: &'static [Name]));

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, inner: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Wrapped { inner, context: self.context })
    }
}
