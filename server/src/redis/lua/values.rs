//! Conversion between Lua values and Redis arguments and replies.

use mlua::{Lua, Table, Value};

use crate::redis::outcome::Refusal;
use crate::redis::wire::Reply;

/// The size limit of a script's reply, which is the same as for the result of a read command. It also applies
/// to JSON and MessagePack.
pub(crate) const TEXT_BYTES_MAX: usize = 2 << 20;
/// The overhead that each reply item counts towards the limit.
const ITEM_BYTES: usize = 64;
/// The maximum nesting of tables.
pub(crate) const DEPTH_MAX: usize = 100;

/// Converts a value into a command argument, as Redis does.
pub(crate) fn to_argument(value: &Value) -> Option<Vec<u8>> {
    Some(match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into_bytes(),
        // The shortest representation that round-trips.
        Value::Number(number) => number.to_string().into_bytes(),
        _ => return None,
    })
}

/// Builds a Lua array. It inserts each item as soon as it is converted, because Rust code can hold only a
/// limited number of references to Lua values.
pub(crate) fn sequence<T>(
    lua: &Lua,
    items: &[T],
    value: impl Fn(&Lua, &T) -> mlua::Result<Value>,
) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(items.len(), 0)?;
    for (at, item) in items.iter().enumerate() {
        table.raw_set(at + 1, value(lua, item)?)?;
    }
    Ok(Value::Table(table))
}

pub(crate) fn text(lua: &Lua, bytes: &Vec<u8>) -> mlua::Result<Value> {
    lua.create_string(bytes).map(Value::String)
}

pub(crate) fn to_lua(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    let table = |name: &str, text: &str| {
        let table = lua.create_table()?;
        table.raw_set(name, text)?;
        mlua::Result::Ok(Value::Table(table))
    };
    match reply {
        Reply::Simple(text) => table("ok", text),
        Reply::Status(text) => table("ok", text),
        Reply::Error(text) => table("err", text),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) => text(lua, bytes),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(items) => sequence(lua, items, to_lua),
        Reply::Map(_) => Ok(Value::Nil),
    }
}

/// Converts a script's return value into a reply.
pub(crate) fn from_lua(value: &Value) -> Result<Reply, Refusal> {
    reply(value, 0, &mut { TEXT_BYTES_MAX })
}

fn charge(bytes: usize, remaining: &mut usize) -> Result<(), Refusal> {
    let too_long = || {
        Refusal::limit_exceeded(format_args!(
            "return {TEXT_BYTES_MAX} bytes per script (each item counts as {ITEM_BYTES})"
        ))
    };
    *remaining = remaining.checked_sub(bytes).ok_or_else(too_long)?;
    Ok(())
}

fn reply(value: &Value, depth: usize, remaining: &mut usize) -> Result<Reply, Refusal> {
    charge(ITEM_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len()), remaining)?;
    Ok(match value {
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec()),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => from_table(table, depth, remaining)?,
        _ => Reply::Null,
    })
}

/// Converts a table into an error, a status, the RESP2 form of a RESP3 type, or an array that ends at the first nil.
fn from_table(table: &Table, depth: usize, remaining: &mut usize) -> Result<Reply, Refusal> {
    if depth > DEPTH_MAX {
        return Ok(Reply::Error("ERR reached lua stack limit".into()));
    }
    for name in ["err", "ok", "double", "big_number"] {
        let text = match table.raw_get(name) {
            Ok(Value::String(text)) => text,
            Ok(number @ (Value::Integer(_) | Value::Number(_))) if name == "double" => {
                return Ok(Reply::Bulk(to_argument(&number).unwrap_or_default()));
            }
            _ => continue,
        };
        charge(text.as_bytes().len(), remaining)?;
        let text = text.to_string_lossy().replace(['\r', '\n'], " ");
        return Ok(match name {
            "err" => Reply::Error(text),
            "ok" => Reply::Status(text),
            _ => Reply::Bulk(text.into_bytes()),
        });
    }
    let mut array = |items: &mut dyn Iterator<Item = Value>| {
        items.map(|value| reply(&value, depth + 1, remaining)).collect::<Result<_, _>>().map(Reply::Array)
    };
    match ["map", "set"].map(|name| table.raw_get::<Table>(name).ok()) {
        [Some(map), _] => array(&mut map.pairs().flatten().flat_map(|(key, value)| [key, value])),
        [_, Some(set)] => array(&mut set.pairs::<_, Value>().flatten().map(|(key, _)| key)),
        _ => array(&mut table.sequence_values().flatten()),
    }
}

/// Returns a table's number of entries, and its highest key if all keys are positive integers.
pub(crate) fn table_shape(table: &Table) -> mlua::Result<(usize, Option<usize>)> {
    let (mut count, mut last) = (0, Some(0));
    table.for_each(|key, _: Value| {
        count += 1;
        last = last.and_then(|last: usize| Some(last.max(array_index(&key)?)));
        Ok(())
    })?;
    Ok((count, last))
}

fn array_index(key: &Value) -> Option<usize> {
    match *key {
        Value::Integer(number) => usize::try_from(number).ok().filter(|index| *index > 0),
        Value::Number(number) if number >= 1.0 && number.fract() == 0.0 && number < 1e15 => {
            Some(number as usize)
        }
        _ => None,
    }
}
