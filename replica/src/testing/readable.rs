//! Formats encoded requests and responses for failure messages.

use rmpv::Value;

/// Longer strings are cut, so that the fields after them stay visible.
const BYTES_SHOWN: usize = 32;

/// Formats a MessagePack value much like JSON, with byte strings as in Rust.
pub(super) fn readable(mut encoded: &[u8]) -> String {
    let whole = encoded;
    rmpv::decode::read_value(&mut encoded).map_or_else(|_| format_bytes(whole), |value| format_value(&value))
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Nil => "null".into(),
        Value::String(text) => match text.as_str() {
            Some(text) if text.chars().count() > BYTES_SHOWN => {
                format!("{:?}... ({} bytes)", text.chars().take(BYTES_SHOWN).collect::<String>(), text.len())
            }
            _ => value.to_string(),
        },
        Value::Binary(bytes) | Value::Ext(_, bytes) => format_bytes(bytes),
        Value::Array(items) => {
            // serde encodes a `Vec<u8>` as an array of numbers.
            let bytes: Option<Vec<u8>> = items.iter().map(|item| item.as_u64()?.try_into().ok()).collect();
            match bytes.filter(|bytes| bytes.len() > BYTES_SHOWN) {
                Some(bytes) => format_bytes(&bytes),
                None => format!("[{}]", Vec::from_iter(items.iter().map(format_value)).join(",")),
            }
        }
        Value::Map(entries) => {
            let format_entry =
                |(key, value): &(_, _)| format!("{}:{}", format_value(key), format_value(value));
            format!("{{{}}}", Vec::from_iter(entries.iter().map(format_entry)).join(","))
        }
        _ => value.to_string(),
    }
}

fn format_bytes(bytes: &[u8]) -> String {
    match bytes.get(..BYTES_SHOWN).filter(|start| start.len() < bytes.len()) {
        Some(start) => format!("b\"{}\"... ({} bytes)", start.escape_ascii(), bytes.len()),
        None => format!("b\"{}\"", bytes.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn long_values_are_cut_and_bytes_stay_text() {
        let short = (BTreeMap::from([(7, Bytes::from_static(b"a\xff"))]), [1u8, 2], None::<u8>, "é\n");
        let mut encoded = Vec::new();
        crate::pack(&(vec![b'x'; 900], "é".repeat(40), short), &mut encoded).unwrap();
        let (bytes, text) = ("x".repeat(32), "é".repeat(32));
        let expected = format!(
            r#"[b"{bytes}"... (900 bytes),"{text}"... (80 bytes),[{{7:b"a\xff"}},[1,2],null,"é\n"]]"#
        );
        assert_eq!(readable(&encoded), expected);
        assert_eq!(readable(b"\x92a"), r#"b"\x92a""#);
    }
}
