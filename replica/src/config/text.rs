//! Detection of wrong encodings and invisible characters in configuration files.

/// A 1-based line number and an error message.
pub(super) type LineError = (usize, String);

/// Decodes a file as UTF-8, and strips the byte order mark.
pub(super) fn decode(bytes: &[u8]) -> Result<&str, LineError> {
    // NUL bytes indicate UTF-16 without a byte order mark.
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) || bytes.contains(&0) {
        let reason = "the file is UTF-16: save it as UTF-8 (`iconv -f UTF-16 -t UTF-8 FILE`)";
        return Err((1, reason.to_owned()));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        (line_after(before), "invalid UTF-8: save the file as UTF-8".to_owned())
    })?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

pub(super) fn has_invisible(text: &str) -> bool {
    text.chars().any(is_invisible)
}

/// Finds the first invisible character outside strings and comments, where TOML allows none.
pub(super) fn find_invisible(text: &str) -> Option<LineError> {
    let mut at = 0;
    while let Some(char) = text[at..].chars().next() {
        let rest = &text[at..];
        at += match char {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            '"' | '\'' => string_literal_len(rest, char),
            _ if is_invisible(char) => {
                let name = if char == '\u{a0}' { "a non-breaking space" } else { "an invisible character" };
                let reason = format!(
                    "{name} (U+{:04X}) appears outside a string: delete it, or replace it with a space",
                    u32::from(char)
                );
                return Some((line_after(&text.as_bytes()[..at]), reason));
            }
            _ => char.len_utf8(),
        };
    }
    None
}

/// Returns the length of the string literal at the start of `text`. An unterminated one ends with its line.
fn string_literal_len(text: &str, quote: char) -> usize {
    let triple_quote = quote.to_string().repeat(3);
    let is_multiline = text.starts_with(&triple_quote);
    let end = if is_multiline { &triple_quote[..] } else { &triple_quote[..1] };
    let mut escaped = false;
    for (at, char) in text.char_indices().skip(end.len()) {
        if escaped {
            escaped = false;
        } else if text[at..].starts_with(end) {
            return at + end.len();
        } else if char == '\n' && !is_multiline {
            return at;
        } else {
            escaped = char == '\\' && quote == '"';
        }
    }
    text.len()
}

fn is_invisible(char: char) -> bool {
    match char {
        ' ' | '\t' | '\r' | '\n' => false,
        // Soft hyphen, zero-width spaces, directional marks and the byte order mark.
        '\u{ad}'
        | '\u{180e}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{feff}' => true,
        _ => char.is_whitespace() || char.is_control(),
    }
}

/// Returns the 1-based line number of the position after `bytes`.
pub(super) fn line_after(bytes: &[u8]) -> usize {
    1 + bytes.iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_invisible_characters_outside_strings_and_comments() {
        let strings = "a = \"\u{a0}\\\"\u{a0}\" # \u{a0}\nb = '\u{a0}\\'\nc = \"\"\"\n\u{a0}\"\n\"\"\"\nd = '''\n\u{a0}'''\n";
        assert_eq!(find_invisible(strings), None);
        for (char, name) in
            [('\u{a0}', "a non-breaking space (U+00A0)"), ('\u{200b}', "(U+200B)"), ('\0', "(U+0000)")]
        {
            let (line, reason) = find_invisible(&format!("{strings}e{char}= 1\n")).unwrap();
            assert_eq!(line, 8);
            assert!(reason.contains(name), "{reason}");
        }
        assert_eq!(find_invisible("a = \"open\n\u{a0}").unwrap().0, 2);
    }
}
