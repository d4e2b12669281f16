//! Parsing, validation and formatting of key files. No error message contains a secret.
//!
//! Buffers with secrets are zeroed on drop. The TOML parser makes two copies that cannot be zeroed: a secret
//! that contains escapes (`paxos-demo key` writes none), and the text in a parse error.

use std::fmt::Write as _;
use std::ops::Range;

use electrode::auth::{Key, SECRET_BYTES};
use serde::Deserialize;
use toml::Spanned;
use zeroize::Zeroizing;

use super::{KeyFile, Secret, new_key};
use crate::config::line_of;
use crate::config::text::{LineError, find_invisible};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    send: Spanned<u32>,
    keys: Spanned<Vec<RawKey>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawKey {
    id: Spanned<u32>,
    secret: Spanned<Zeroizing<String>>,
    encrypt: Option<bool>,
}

pub(super) fn parse(text: &str) -> Result<KeyFile, LineError> {
    let error_at = |span: Range<usize>, reason: String| (line_of(text, span.start), reason);
    let raw: Raw = toml::from_str(text).map_err(|error| {
        find_invisible(text)
            .unwrap_or_else(|| error_at(error.span().unwrap_or(0..0), redact_values(error.message())))
    })?;
    let listed = raw.keys.get_ref();
    if !(1..=2).contains(&listed.len()) {
        let reason = format!("{} keys: expected one, or two during a key rotation", listed.len());
        return Err(error_at(raw.keys.span(), reason));
    }
    let mut keys: Vec<Key> = Vec::new();
    for key in listed {
        let id = *key.id.get_ref();
        let bytes = parse_secret(key.secret.get_ref())
            .map_err(|reason| error_at(key.secret.span(), format!("secret of key {id}: {reason}")))?;
        if let Some((other, other_secret)) = keys.first().map(|key| (key.id(), key.secret())) {
            if other == id {
                return Err(error_at(key.id.span(), format!("key {id} is listed twice")));
            }
            if other & 1 == id & 1 {
                let reason = format!(
                    "keys {other} and {id} conflict: one must have an even ID and the other an odd ID"
                );
                return Err(error_at(key.id.span(), reason));
            }
            if *other_secret == bytes {
                let reason =
                    format!("keys {other} and {id} have the same secret: a rotation needs a new one");
                return Err(error_at(key.secret.span(), reason));
            }
        }
        keys.push(new_key(id, &bytes, key.encrypt));
    }
    let send = *raw.send.get_ref();
    if keys.iter().all(|key| key.id() != send) {
        let ids = keys.iter().map(|key| key.id().to_string()).collect::<Vec<_>>().join(" and ");
        return Err(error_at(raw.send.span(), format!("send = {send}: the file has key {ids}")));
    }
    Ok(KeyFile { send, keys })
}

fn parse_secret(text: &str) -> Result<Secret, &'static str> {
    if text.len() != 2 * SECRET_BYTES {
        return Err("must be 32 hex digits");
    }
    let mut bytes = Zeroizing::new([0; SECRET_BYTES]);
    for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
        let digit =
            |at: usize| (pair[at] as char).to_digit(16).ok_or("must be 32 hex digits, 0 to 9 and a to f");
        *byte = (digit(0)? << 4 | digit(1)?) as u8;
    }
    if *bytes == [0; SECRET_BYTES] {
        return Err("is all zeros, which is insecure");
    }
    Ok(bytes)
}

/// Redacts the values in a parser message, because any of them could be a misplaced secret.
fn redact_values(message: &str) -> String {
    let known = ["send", "keys", "id", "secret", "encrypt"];
    let line = message.replace('\n', "; ");
    let mut is_outside_quotes = false;
    let redacted = line.split(['`', '"']).map(|part| {
        is_outside_quotes = !is_outside_quotes;
        if is_outside_quotes || known.contains(&part) { part } else { "..." }
    });
    redacted.collect::<Vec<_>>().join("`")
}

/// The first line of a file tells the `key` command whose keys it holds. It is a comment, because release 0.1.6 rejects new fields.
pub(super) const MEMBERS_HEADING: &str = "# The members' keys of one group.";
pub(super) const CLIENTS_HEADING: &str = "# The clients' keys of one group.";

pub(super) fn write(file: &KeyFile, heading: &str) -> Zeroizing<String> {
    // Allocates once, because a reallocation would leave a copy that is not zeroed.
    let mut text = Zeroizing::new(String::with_capacity(1024));
    text.push_str(heading);
    text.push_str(" Keep them secret, with mode 0600.\n# `paxos-demo key --help` explains how to rotate them while the group runs.\n");
    // Writing to a String does not fail.
    let _ = writeln!(text, "send = {}", file.send);
    for key in &file.keys {
        let id = key.id();
        let _ = write!(text, "\n[[keys]]\nid = {id}\nsecret = \"");
        for byte in key.secret().iter() {
            let _ = write!(text, "{byte:02x}");
        }
        text.push_str("\"\n");
        if let Some(encrypts) = key.encryption_choice() {
            let _ = writeln!(text, "encrypt = {encrypts}");
        }
    }
    text
}
