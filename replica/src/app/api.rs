//! The types of a service's requests and responses, and their encoding.

use std::io;

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::app::App;
use crate::machine::on_disk::MachineError;
use crate::machine::{Changes, RequestKind, RestoreError, catch_app_panic, no_response};
use crate::packed::{self, ignored_fields, is_shallow, pack_checked, skip_value, unpack_slice};

/// The requests and responses of a service, which is all that a [`Client`](crate::Client) needs. Implement it for a
/// [`DiskApp`](crate::DiskApp). Every [`App`] implements it already. The upgrade rules of [`App`] apply.
pub trait Api: 'static {
    /// A request that changes the state.
    type Command: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The response to a command or query.
    type Response: Serialize + DeserializeOwned;

    /// The layout version of commands. It takes the place of [`App::VERSION`], because each `Image` and
    /// `StateDigest` of a machine on disk carries its own version.
    const COMMAND_VERSION: u32 = 0;

    /// The application that a [`Client`](crate::Client) expects: its [`App::MACHINE_ID`] or [`DiskApp::NAME`](crate::DiskApp::NAME).
    /// The client sends no request to a group with another name. With the default, it accepts any group.
    const APPLICATION: &'static str = "";

    /// The format of the values in the log and on the wire. Never change it.
    const ENCODING: Encoding = Encoding::MessagePack;

    /// Decodes a command of another version, like [`App::upgrade_command`]. With [`Encoding::Json`], it gets every command that does
    /// not decode, as version 0.
    ///
    /// # Errors
    ///
    /// After an error, a leader rejects the command, and a member that must apply it stops.
    fn convert_command(_from: u32, old: &[u8]) -> Result<Self::Command, RestoreError> {
        decode::<Self, _>(old)
    }
}

/// The format of requests and responses.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// MessagePack with field names. A command starts with its version.
    MessagePack,
    /// Plain JSON without a version, so that a byte-level service that used JSON keeps its logs and clients.
    Json,
}

impl<A: App> Api for A {
    type Command = <A as App>::Command;
    type Query = <A as App>::Query;
    type Response = A::Answer;
    const COMMAND_VERSION: u32 = A::VERSION;
    const APPLICATION: &'static str = A::MACHINE_ID;

    fn convert_command(from: u32, old: &[u8]) -> Result<<A as App>::Command, RestoreError> {
        A::upgrade_command(from, old)
    }
}

#[inline]
pub(crate) fn encode<A: Api>(
    value: &(impl Serialize + DeserializeOwned),
    out: &mut Vec<u8>,
) -> io::Result<()> {
    match A::ENCODING {
        Encoding::MessagePack => pack_checked(value, out),
        Encoding::Json => packed::pack_json_checked(value, out),
    }
}

/// Decodes a value, and rejects unknown fields.
#[inline]
pub(crate) fn decode<A: Api + ?Sized, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RestoreError> {
    if A::ENCODING == Encoding::MessagePack {
        return unpack_slice(bytes);
    }
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let value = packed::decode(&mut json)?;
    json.end().map_err(io::Error::from)?;
    Ok(value)
}

/// Encodes a response, or a stand-in if it would arrive changed. Leaves `out` empty if it cannot be serialised.
#[inline]
pub(crate) fn encode_response<A: Api>(response: &A::Response, out: &mut Vec<u8>) {
    if encode::<A>(response, out).is_err() {
        let changed = match A::ENCODING {
            Encoding::MessagePack => rmp_serde::to_vec_named(response).ok(),
            Encoding::Json => serde_json::to_vec(response).ok(),
        };
        *out = changed.map_or_else(Vec::new, |bytes| no_response::instead_of(&bytes));
    }
}

/// Encodes a write's response and catches panics. The command has taken effect, so a panic must not stop every member.
#[inline]
pub(crate) fn encode_write_response<A: Api>(response: A::Response, out: &mut Vec<u8>) {
    if catch_app_panic(|| encode_response::<A>(&{ response }, out)).is_err() {
        out.clear();
    }
}

/// Decodes a watcher's query for `watch`, and encodes the result.
pub(crate) fn watch<A: Api>(
    query: &[u8],
    watch: impl FnOnce(A::Query) -> Result<Changes<A::Response, A::Query>, MachineError>,
) -> Result<Changes, MachineError> {
    let Ok(query) = decode::<A, _>(query) else { return Ok(Changes::Refused) };
    Ok(match watch(query)? {
        Changes::Ready { response: typed_response, next: typed_next } => {
            let (mut response, mut next) = (Vec::new(), Vec::new());
            encode_response::<A>(&typed_response, &mut response);
            encode::<A>(&typed_next, &mut next)
                .map_or(Changes::Refused, |()| Changes::Ready { response, next })
        }
        Changes::Pending(key) => Changes::Pending(key),
        Changes::Refused => Changes::Refused,
    })
}

/// Decodes a response. Ignores unknown fields, because the member may run a later version than its client.
pub(crate) fn decode_response<A: Api>(bytes: &[u8]) -> io::Result<A::Response> {
    match A::ENCODING {
        Encoding::MessagePack => rmp_serde::from_slice(bytes).map_err(io::Error::other),
        Encoding::Json => Ok(serde_json::from_slice(bytes)?),
    }
}

/// Accepts a request that decodes, unless it is a command that this build does not claim to support. An empty command opens
/// a session.
#[inline]
pub(crate) fn check<A: Api>(
    request: &[u8],
    kind: RequestKind,
    is_supported: impl FnOnce(A::Command) -> bool,
) -> Option<RequestKind> {
    // The JSON parser limits the depth itself.
    let decodes = (A::ENCODING == Encoding::Json || is_shallow(request))
        && match kind {
            RequestKind::Read => decode::<A, A::Query>(request).is_ok(),
            RequestKind::Write => request.is_empty() || decode_strictly::<A>(request).is_ok_and(is_supported),
        };
    decodes.then_some(kind)
}

pub(crate) fn encode_command<A: Api>(command: &A::Command) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(64);
    if A::ENCODING == Encoding::Json {
        return encode::<A>(command, &mut bytes).map(|()| bytes);
    }
    // Encoding the version as a signed integer enables the unknown-field check in `decode_strictly`. Earlier
    // releases decode it as the same number.
    match i8::try_from(A::COMMAND_VERSION) {
        Ok(version) => rmp::encode::write_i8(&mut bytes, version)?,
        Err(_) => rmp::encode::write_i64(&mut bytes, A::COMMAND_VERSION.into())?,
    }
    pack_checked(command, &mut bytes)?;
    Ok(bytes)
}

pub(crate) fn decode_command<A: Api>(bytes: &[u8]) -> Result<A::Command, RestoreError> {
    let (version, payload) = split_version(bytes)?;
    decode_payload::<A>(version, payload)
}

/// Decodes a command, and also rejects the unknown fields that [`packed::unpack`] cannot detect.
///
/// Two kinds of commands are exempt. Those that an earlier release of this library encoded must replay as they were applied.
/// Those of an earlier [`App::VERSION`] may have fields that the application has dropped on purpose.
#[inline]
pub(crate) fn decode_strictly<A: Api>(bytes: &[u8]) -> Result<A::Command, RestoreError> {
    if A::ENCODING == Encoding::Json {
        return decode::<A, _>(bytes).or_else(|_| A::convert_command(0, bytes));
    }
    let (version, payload) = split_version(bytes)?;
    let decode = |payload: &[u8]| decode_payload::<A>(version, payload);
    let command = decode(payload)?;
    if version >= A::COMMAND_VERSION && matches!(Marker::from_u8(bytes[0]), Marker::I8 | Marker::I64) {
        ignored_fields::check(payload, &command, decode)?;
    }
    Ok(command)
}

#[inline]
pub(crate) fn decode_payload<A: Api>(version: u32, bytes: &[u8]) -> Result<A::Command, RestoreError> {
    if version != A::COMMAND_VERSION {
        return A::convert_command(version, bytes);
    }
    let command = unpack_slice(bytes)?;
    if skip_value(bytes).is_some_and(<[u8]>::is_empty) {
        Ok(command)
    } else {
        Err(RestoreError::Unreadable("trailing bytes after the value".into()))
    }
}

#[inline(always)]
pub(crate) fn split_version(mut command: &[u8]) -> Result<(u32, &[u8]), RestoreError> {
    if let [marker, version @ ..=127, payload @ ..] = command
        && *marker == Marker::I8.to_u8()
    {
        return Ok(((*version).into(), payload));
    }
    let version =
        rmp::decode::read_int(&mut command).map_err(|error| RestoreError::Unreadable(error.to_string()))?;
    Ok((version, command))
}
