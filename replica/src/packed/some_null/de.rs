//! A deserializer that passes everything on to that of MessagePack, except options. It reads both encodings.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, Read};

use rmp::Marker;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{EXTENSION, leading_options};

const NULL: u8 = Marker::Null.to_u8();
const TWO_BYTE_EXTENSION: u8 = Marker::FixExt2.to_u8();

/// The input, which both deserializers read. It looks ahead only within the next value.
pub(in crate::packed) struct Input<'a>(RefCell<Lookahead<'a>>);

struct Lookahead<'a> {
    reader: &'a mut dyn Read,
    /// The next bytes, in order.
    ahead: Vec<u8>,
}

enum Next {
    None,
    Some,
    Other,
}

impl<'a> Input<'a> {
    pub(crate) fn new(reader: &'a mut dyn Read) -> Self {
        Self(RefCell::new(Lookahead { reader, ahead: Vec::new() }))
    }

    /// Wraps a deserializer that reads from this input.
    pub(crate) fn wrap<'de, D: Deserializer<'de>>(&self, inner: D) -> impl Deserializer<'de> {
        Exact { inner, input: self }
    }

    /// Consumes the next value if it is null, or its outermost `Some` if it is the extension. `options` is the number of
    /// leading `Option`s of the type that is being decoded, or `None` if the caller accepts any type.
    fn take_option(&self, options: Option<u8>) -> io::Result<Next> {
        let input = &mut *self.0.borrow_mut();
        match input.peek(0)? {
            NULL if options.is_some() => {
                input.ahead.remove(0);
                Ok(Next::None)
            }
            TWO_BYTE_EXTENSION if input.peek(1)? == EXTENSION => {
                let (somes, written) = (input.peek(2)?, input.peek(3)?);
                let supplied = options.map_or(0, |options| written.saturating_sub(options));
                let (next, rest): (_, &[u8]) = match somes.saturating_sub(supplied) {
                    0 => (Next::None, &[]),
                    1 => (Next::Some, &[NULL]),
                    somes => (Next::Some, &[TWO_BYTE_EXTENSION, EXTENSION, somes - 1, 0]),
                };
                input.ahead.splice(..4, rest.iter().copied());
                Ok(next)
            }
            _ => Ok(Next::Other),
        }
    }
}

impl Lookahead<'_> {
    fn peek(&mut self, index: usize) -> io::Result<u8> {
        while self.ahead.len() <= index {
            let mut byte = [0];
            self.reader.read_exact(&mut byte)?;
            self.ahead.extend(byte);
        }
        Ok(self.ahead[index])
    }
}

impl Read for &Input<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Lookahead { reader, ahead } = &mut *self.0.borrow_mut();
        if ahead.is_empty() {
            return reader.read(buffer);
        }
        let count = ahead.as_slice().read(buffer)?;
        ahead.drain(..count);
        Ok(count)
    }
}

/// Wraps a deserializer, a visitor, a seed, or the access to a compound value.
struct Exact<'a, 'input, T> {
    inner: T,
    input: &'a Input<'input>,
}

macro_rules! forward_requests {
    ($($method:ident($($argument:ident: $type:ty),*)),*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* inner: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* Exact { inner, input: self.input })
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

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Exact<'_, '_, D> {
    type Error = D::Error;

    forward_scalar_requests! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64 deserialize_unit
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_identifier deserialize_ignored_any
    }

    forward_requests! {
        deserialize_seq(), deserialize_map(), deserialize_tuple(length: usize),
        deserialize_unit_struct(name: Name), deserialize_newtype_struct(name: Name),
        deserialize_tuple_struct(name: Name, length: usize),
        deserialize_struct(name: Name, fields: &'static [Name]),
        deserialize_enum(name: Name, variants: &'static [Name])
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let options = leading_options::<V::Value>().max(1);
        match self.input.take_option(Some(options)).map_err(D::Error::custom)? {
            Next::None => visitor.visit_none(),
            Next::Some | Next::Other => visitor.visit_some(self),
        }
    }

    /// Serde buffers flattened structs and untagged or internally tagged enums through this method.
    fn deserialize_any<V: Visitor<'de>>(self, inner: V) -> Result<V::Value, D::Error> {
        match self.input.take_option(None).map_err(D::Error::custom)? {
            Next::None => inner.visit_none(),
            Next::Some => inner.visit_some(self),
            Next::Other => self.inner.deserialize_any(Exact { inner, input: self.input }),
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

macro_rules! forward_compounds {
    ($($method:ident($access:ident)),*) => {$(
        #[inline]
        fn $method<A: $access<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
            self.inner.$method(Exact { inner, input: self.input })
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Exact<'_, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_scalars! {
        visit_unit(), visit_bool(value: bool), visit_f32(value: f32), visit_f64(value: f64),
        visit_i8(value: i8), visit_i16(value: i16), visit_i32(value: i32), visit_i64(value: i64),
        visit_u8(value: u8), visit_u16(value: u16), visit_u32(value: u32), visit_u64(value: u64),
        visit_str(value: &str), visit_borrowed_str(value: &'de str), visit_string(value: String),
        visit_bytes(value: &[u8]), visit_borrowed_bytes(value: &'de [u8]), visit_byte_buf(value: Vec<u8>)
    }

    forward_compounds! {
        visit_newtype_struct(Deserializer), visit_seq(SeqAccess), visit_map(MapAccess), visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Exact<'_, '_, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Exact { inner, input: self.input })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Exact<'_, '_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(Exact { inner, input: self.input })
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Exact<'_, '_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(Exact { inner, input: self.input })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, inner: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(Exact { inner, input: self.input })
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'input, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Exact<'a, 'input, A> {
    type Error = A::Error;
    type Variant = Exact<'a, 'input, A::Variant>;

    /// The seed gets no wrapper, because the inner deserializer may already have read the start of the variant's name.
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, inner) = self.inner.variant_seed(seed)?;
        Ok((name, Exact { inner, input: self.input }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Exact<'_, '_, A> {
    type Error = A::Error;

    forward_requests!(tuple_variant(length: usize), struct_variant(fields: &'static [Name]));

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, inner: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Exact { inner, input: self.input })
    }
}
