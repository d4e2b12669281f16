//! Values of Lua as words of commands and as replies, and back.

use mlua::{Lua, Table, Value};

use crate::redis::outcome::Refusal;
use crate::redis::wire::Reply;

/// What a script may answer, as much as one read returns; and the longest JSON.
pub const TEXT_BYTES_MAX: usize = 2 << 20;
/// What an item takes of it, besides its text.
const ITEM_BYTES: usize = 64;
/// Tables within tables.
pub const DEPTH_MAX: usize = 100;

/// An argument of a command, as Redis writes it.
pub fn word(value: &Value) -> Option<Vec<u8>> {
    Some(match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into_bytes(),
        // The shortest text that no other number has.
        Value::Number(number) => number.to_string().into_bytes(),
        _ => return None,
    })
}

/// A sequence: its items are put there one by one, as Lua has few places outside of tables.
pub fn sequence<T>(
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

pub fn text(lua: &Lua, bytes: &Vec<u8>) -> mlua::Result<Value> {
    lua.create_string(bytes).map(Value::String)
}

pub fn to_lua(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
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

/// What a script returned, as its client is told.
pub fn from_lua(value: &Value) -> Result<Reply, Refusal> {
    reply(value, 0, &mut { TEXT_BYTES_MAX })
}

fn take(bytes: usize, room: &mut usize) -> Result<(), Refusal> {
    let too_long = || {
        Refusal::beyond(format_args!(
            "return {TEXT_BYTES_MAX} bytes per script (each item counts as {ITEM_BYTES})"
        ))
    };
    *room = room.checked_sub(bytes).ok_or_else(too_long)?;
    Ok(())
}

fn reply(value: &Value, depth: usize, room: &mut usize) -> Result<Reply, Refusal> {
    take(ITEM_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len()), room)?;
    Ok(match value {
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec()),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => from_table(table, depth, room)?,
        _ => Reply::Null,
    })
}

/// An error, a status, a type of RESP3 as RESP2 has it, or what comes before the first nil.
fn from_table(table: &Table, depth: usize, room: &mut usize) -> Result<Reply, Refusal> {
    if depth > DEPTH_MAX {
        return Ok(Reply::Error("ERR reached lua stack limit".into()));
    }
    for name in ["err", "ok", "double", "big_number"] {
        let text = match table.raw_get(name) {
            Ok(Value::String(text)) => text,
            Ok(number @ (Value::Integer(_) | Value::Number(_))) if name == "double" => {
                return Ok(Reply::Bulk(word(&number).unwrap_or_default()));
            }
            _ => continue,
        };
        take(text.as_bytes().len(), room)?;
        let text = text.to_string_lossy().replace(['\r', '\n'], " ");
        return Ok(match name {
            "err" => Reply::Error(text),
            "ok" => Reply::Status(text),
            _ => Reply::Bulk(text.into_bytes()),
        });
    }
    let mut array = |items: &mut dyn Iterator<Item = Value>| {
        items.map(|value| reply(&value, depth + 1, room)).collect::<Result<_, _>>().map(Reply::Array)
    };
    match ["map", "set"].map(|name| table.raw_get::<Table>(name).ok()) {
        [Some(map), _] => array(&mut map.pairs().flatten().flat_map(|(key, value)| [key, value])),
        [_, Some(set)] => array(&mut set.pairs::<_, Value>().flatten().map(|(key, _)| key)),
        _ => array(&mut table.sequence_values().flatten()),
    }
}

/// How many items a table has, and its last place if all of its keys are places from 1 on.
pub fn places(table: &Table) -> mlua::Result<(usize, Option<usize>)> {
    let (mut count, mut last) = (0, Some(0));
    table.for_each(|key, _: Value| {
        count += 1;
        last = last.and_then(|last: usize| Some(last.max(place(&key)?)));
        Ok(())
    })?;
    Ok((count, last))
}

fn place(key: &Value) -> Option<usize> {
    match *key {
        Value::Integer(number) => usize::try_from(number).ok().filter(|place| *place > 0),
        Value::Number(number) if number >= 1.0 && number.fract() == 0.0 && number < 1e15 => {
            Some(number as usize)
        }
        _ => None,
    }
}
