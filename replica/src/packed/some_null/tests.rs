//! Round trips of every shape of serde's data model.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};

use fastrand::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::packed::{
    SOME_NULL, SnapshotEncoding, pack_checked, pack_into, pack_json_checked, pack_state, unpack, unpack_slice,
};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<u8>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(Option<()>, Box<Shape>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Fields {
    twice: Option<Option<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    skipped: Option<Option<bool>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    number: u8,
    #[serde(flatten)]
    fields: Fields,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Empty,
    Fields(Fields),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value")]
enum Adjacent {
    Unit(Option<()>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Text(String),
    List(Vec<Option<Option<u8>>>),
}

/// The usual way to tell an absent field from null, which survives the plain encoding.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Patch {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    email: Option<Option<String>>,
}

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Point {
    x: u8,
    y: Option<u8>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Id([u8; 4]);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Variants {
    Unit,
    Newtype(u8),
    Tuple(u8, u8),
    Struct { point: Point },
}

/// Defines `Keyed`, which has a map for each type of key, and a function that draws one.
macro_rules! keyed_maps {
    ($($name:ident($key:ty) = $draw:expr,)*) => {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum Keyed {
            $($name(BTreeMap<$key, Shape>),)*
        }

        fn keyed(rng: &mut Rng, value: impl Fn(&mut Rng) -> Shape) -> Keyed {
            let kinds: &[&dyn Fn(&mut Rng) -> Keyed] = &[$(&|rng| {
                let key: fn(&mut Rng) -> $key = $draw;
                Keyed::$name((0..rng.u8(1..4)).map(|_| (key(rng), value(rng))).collect())
            }),*];
            kinds[rng.usize(..kinds.len())](rng)
        }
    };
}

keyed_maps! {
    Unit(()) = |_| (),
    Bool(bool) = Rng::bool,
    Char(char) = |rng| rng.char(..),
    Number(i64) = |rng| rng.i64(..),
    Wide(u128) = |rng| rng.u128(..),
    Bytes(bytes::Bytes) = |rng| vec![0xff, rng.u8(..)].into(),
    List(Vec<u8>) = |rng| vec![7; rng.usize(..3)],
    Tuple((u8, String)) = |rng| (rng.u8(..), "é".into()),
    Array([u8; 2]) = |rng| [rng.u8(..); 2],
    Newtype(Id) = |rng| Id([rng.u8(..); 4]),
    Struct(Point) = point,
    Map(BTreeMap<(u8, u8), u8>) = |rng| [((rng.u8(..), 0), 1)].into(),
    Twice(Option<Option<u8>>) = |rng| maybe(rng, |rng| maybe(rng, |rng| rng.u8(..))),
    Ip(Ipv4Addr) = |rng| rng.u32(..).into(),
    Socket(SocketAddr) = |rng| ([rng.u8(..); 16], rng.u16(..)).into(),
    Enum(Variants) = |rng| match rng.u8(..4) {
        0 => Variants::Unit,
        1 => Variants::Newtype(rng.u8(..)),
        2 => Variants::Tuple(rng.u8(..), 0),
        _ => Variants::Struct { point: point(rng) },
    },
}

fn point(rng: &mut Rng) -> Point {
    Point { x: rng.u8(..), y: maybe(rng, |rng| rng.u8(..)) }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Empty,
    Scalars(bool, i64, u64, i128, char, String, bytes::Bytes),
    Float(Option<f64>),
    Thrice(Option<Option<Option<u8>>>),
    Boxed(Option<Box<Option<u8>>>),
    Unit(Option<Unit>),
    Newtype(Option<Newtype>),
    Pair(Pair),
    Struct { fields: Fields, next: Option<Box<Shape>> },
    List(Vec<Shape>),
    Map(BTreeMap<String, Option<Option<u8>>>),
    Flattened(Flattened),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Patch(Patch),
    Keyed(Keyed),
}

fn maybe<T>(rng: &mut Rng, value: impl FnOnce(&mut Rng) -> T) -> Option<T> {
    (rng.u8(..3) > 0).then(|| value(rng))
}

fn shape(rng: &mut Rng, depth: u8) -> Shape {
    let once = |rng: &mut Rng| maybe(rng, |rng| rng.u8(..));
    let twice = |rng: &mut Rng| maybe(rng, once);
    let fields =
        |rng: &mut Rng| Fields { twice: twice(rng), skipped: maybe(rng, |rng| maybe(rng, Rng::bool)) };
    let next = |rng: &mut Rng| shape(rng, depth + 1);
    match rng.u8(..if depth < 3 { 21 } else { 15 }) {
        0 => Shape::Empty,
        1 => {
            // These bytes look like the extension.
            let bytes = bytes::Bytes::from_static(b"\xd5S\x01\x01");
            Shape::Scalars(
                rng.bool(),
                rng.i64(..),
                rng.u64(..),
                rng.i128(..),
                rng.char(..),
                "é".into(),
                bytes,
            )
        }
        2 => Shape::Float(maybe(rng, |rng| [0.5, -3.0, f64::INFINITY][rng.usize(..3)])),
        3 => Shape::Thrice(maybe(rng, twice)),
        4 => Shape::Boxed(twice(rng).map(Box::new)),
        5 => Shape::Unit(maybe(rng, |_| Unit)),
        6 => Shape::Newtype(twice(rng).map(Newtype)),
        7 => Shape::Map((0..rng.u8(..3)).map(|key| (key.to_string(), twice(rng))).collect()),
        8 => Shape::Flattened(Flattened { number: rng.u8(..), fields: fields(rng) }),
        9 => Shape::Internal(Internal::Empty),
        10 => Shape::Internal(Internal::Fields(fields(rng))),
        11 => Shape::Adjacent(Adjacent::Unit(maybe(rng, |_| ()))),
        12 => Shape::Untagged(Untagged::Text("text".into())),
        13 => Shape::Untagged(Untagged::List(vec![twice(rng), twice(rng)])),
        14 => Shape::Patch(Patch { email: twice(rng).map(|email| email.map(|n| n.to_string())) }),
        15 => Shape::Pair(Pair(maybe(rng, |_| ()), next(rng).into())),
        16 => Shape::Struct { fields: fields(rng), next: maybe(rng, next).map(Box::new) },
        17 => Shape::List((0..rng.u8(..4)).map(|_| next(rng)).collect()),
        _ => Shape::Keyed(keyed(rng, next)),
    }
}

fn shapes() -> impl Iterator<Item = Shape> {
    (0..3000).map(|seed| shape(&mut Rng::with_seed(seed), 0))
}

/// Encodes as releases before 0.2.0 did.
fn released(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

fn survives<T: DeserializeOwned + PartialEq + Serialize + Debug>(value: &T) -> bool {
    rmp_serde::from_slice::<T>(&released(value)).unwrap() == *value
}

#[test]
fn snapshot_restores_every_shape() {
    for value in shapes() {
        let mut bytes = Vec::new();
        pack_state(&value, &mut bytes).unwrap();
        bytes.push(7);
        let mut rest = &bytes[..];
        assert_eq!((&unpack::<Shape>(&mut rest).unwrap(), rest), (&value, &[7][..]));
    }
}

/// Serde buffers these, so the decoder cannot see that the field supplies its own `Some`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Buffered {
    Patch(Patch),
}

#[test]
fn snapshot_is_exact_only_where_that_helps_and_reports_a_loss() {
    for (field, is_plain_only, is_patched, restored) in [
        (None, false, true, None),
        (None, true, true, None),
        (Some(()), false, false, Some(())),
        (Some(()), true, false, None),
        (Some(()), false, true, None),
    ] {
        let patch = || Buffered::Patch(Patch { email: is_patched.then_some(None) });
        let (encoding, mut bytes) = (SnapshotEncoding { is_plain_only, ..Default::default() }, Vec::new());
        encoding.clone().apply_to(|| pack_state(&(patch(), field), &mut bytes)).unwrap();
        assert_eq!(unpack(&mut &bytes[..]), Ok((patch(), restored)));
        assert_eq!(encoding.has_lost_some.load(std::sync::atomic::Ordering::Relaxed), restored != field);
    }
}

#[test]
fn plain_encoding_is_written_and_read_as_before() {
    for value in shapes() {
        let (mut bytes, before) = (Vec::new(), released(&value));
        let somes = pack_into(&value, &mut bytes, false).unwrap();
        assert_eq!(bytes, before);
        assert!(somes > 0 || survives(&value), "{value:?}");
        assert_eq!(unpack::<Shape>(&mut &before[..]).unwrap(), rmp_serde::from_slice(&before).unwrap());
    }
}

#[test]
fn request_survives_or_is_refused() {
    let mut refused = 0;
    for value in shapes() {
        let mut bytes = Vec::new();
        match pack_checked(&value, &mut bytes) {
            Ok(()) => assert_eq!(unpack_slice::<Shape>(&bytes).unwrap(), value),
            Err(error) => {
                assert!(error.to_string() == SOME_NULL && !survives(&value), "{value:?}");
                refused += 1;
            }
        }
        bytes.clear();
        if pack_json_checked(&value, &mut bytes).is_ok() {
            assert_eq!(serde_json::from_slice::<Shape>(&bytes).unwrap(), value);
        }
    }
    assert!((300..2000).contains(&refused), "{refused}");
}

#[test]
fn unknown_field_is_refused_in_a_key_and_below_any_key() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
    struct Newer {
        x: u8,
        height: u8,
    }

    fn assert_refused<T: DeserializeOwned + Debug>(value: impl Serialize) {
        let bytes = released(&value);
        for decoded in [unpack::<T>(&mut &bytes[..]), unpack_slice(&bytes)] {
            assert!(decoded.unwrap_err().to_string().ends_with("does not know the field height"));
        }
    }

    let newer = || Newer { x: 1, height: 2 };
    assert_refused::<BTreeMap<Point, u8>>(BTreeMap::from([(newer(), 1)]));
    assert_refused::<BTreeMap<(u8, u8), Option<Point>>>(BTreeMap::from([((1, 2), Some(newer()))]));
}
