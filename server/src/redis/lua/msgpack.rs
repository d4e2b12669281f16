//! The `cmsgpack` library: conversion between Lua values and MessagePack.

use mlua::{Error, Lua, Result, Table, Value};
use rmp::{Marker, decode as read, encode as write};

use super::values::{DEPTH_MAX, TEXT_BYTES_MAX, table_shape};

/// Deeper tables are encoded as nil, which also terminates cycles.
const NESTING_MAX: usize = 16;

pub(crate) fn encode(value: &Value) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    write_value(value, 0, &mut bytes)?;
    Ok(bytes)
}

fn write_value(value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    if out.len() > TEXT_BYTES_MAX {
        return Err(Error::runtime(format!("MessagePack is limited to {TEXT_BYTES_MAX} bytes")));
    }
    match *value {
        Value::Boolean(flag) => return Ok(write::write_bool(out, flag)?),
        Value::Integer(number) => write::write_sint(out, number).map(drop),
        Value::Number(number) if f64::from(number as f32) == number => write::write_f32(out, number as f32),
        Value::Number(number) => write::write_f64(out, number),
        Value::String(ref text) => {
            let text = text.as_bytes();
            write::write_str_len(out, text.len() as u32).map(|_| out.extend_from_slice(&text))
        }
        Value::Table(ref table) if depth < NESTING_MAX => return write_table(table, depth + 1, out),
        _ => return Ok(write::write_nil(out)?),
    }
    .map_err(Error::external)
}

fn write_table(table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let (count, last) = table_shape(table)?;
    if last == Some(count) {
        write::write_array_len(out, count as u32).map_err(Error::external)?;
        return (1..=count).try_for_each(|at| write_value(&table.raw_get(at)?, depth, out));
    }
    write::write_map_len(out, count as u32).map_err(Error::external)?;
    table.for_each(|key, value| write_value(&key, depth, out).and_then(|()| write_value(&value, depth, out)))
}

/// Decodes the value at `offset`, and returns it with the offset of the next one.
pub(crate) fn decode(lua: &Lua, bytes: &[u8], offset: usize) -> Result<(Value, usize)> {
    let mut rest = bytes.get(offset..).unwrap_or_default();
    let value = read_value(lua, &mut rest, 0)?;
    Ok((value, bytes.len() - rest.len()))
}

fn truncated_error<E>(_: E) -> Error {
    Error::runtime("Missing bytes in input.")
}

fn read_value(lua: &Lua, rest: &mut &[u8], depth: usize) -> Result<Value> {
    let string = |length: u32, rest: &mut &[u8]| {
        let text = rest.split_off(..length as usize).ok_or_else(|| truncated_error(()))?;
        lua.create_string(text).map(Value::String)
    };
    Ok(match read::read_marker(&mut &**rest).map_err(truncated_error)? {
        _ if depth > DEPTH_MAX => return Err(Error::runtime("MessagePack is nested too deeply")),
        Marker::Null => read::read_nil(rest).map(|()| Value::Nil).map_err(truncated_error)?,
        Marker::True | Marker::False => Value::Boolean(read::read_bool(rest).map_err(truncated_error)?),
        Marker::F32 => Value::Number(read::read_f32(rest).map_err(truncated_error)?.into()),
        Marker::F64 => Value::Number(read::read_f64(rest).map_err(truncated_error)?),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            string(read::read_str_len(rest).map_err(truncated_error)?, rest)?
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            string(read::read_bin_len(rest).map_err(truncated_error)?, rest)?
        }
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            let table = lua.create_table()?;
            for at in 1..=read::read_array_len(rest).map_err(truncated_error)? {
                table.raw_set(at, read_value(lua, rest, depth + 1)?)?;
            }
            Value::Table(table)
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
            let table = lua.create_table()?;
            for _ in 0..read::read_map_len(rest).map_err(truncated_error)? {
                table.raw_set(read_value(lua, rest, depth + 1)?, read_value(lua, rest, depth + 1)?)?;
            }
            Value::Table(table)
        }
        _ => Value::Number(read::read_int(rest).map_err(|_| Error::runtime("Bad data format in input."))?),
    })
}
