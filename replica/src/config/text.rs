//! What an editor leaves in a file of settings and nobody sees there.

/// Line, from 1, and what is wrong with it.
pub(super) type Flaw = (usize, String);

/// The text of a file. A byte order mark is no part of it.
pub(super) fn decode(bytes: &[u8]) -> Result<&str, Flaw> {
    // Without a mark its zero bytes tell.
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

/// Whether somebody has typed something there that he does not see.
pub(super) fn has_invisible(text: &str) -> bool {
    text.chars().any(is_invisible)
}

/// The first character of a refused file that nobody sees, outside of strings and comments: TOML takes none there.
pub(super) fn invisible(text: &str) -> Option<Flaw> {
    let mut at = 0;
    while let Some(char) = text[at..].chars().next() {
        let rest = &text[at..];
        at += match char {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            '"' | '\'' => string_bytes(rest, char),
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

/// How long the string is with which `text` begins. One that is not closed ends with its line.
fn string_bytes(text: &str, quote: char) -> usize {
    let long = quote.to_string().repeat(3);
    let is_long = text.starts_with(&long);
    let end = if is_long { &long[..] } else { &long[..1] };
    let mut escaped = false;
    for (at, char) in text.char_indices().skip(end.len()) {
        if escaped {
            escaped = false;
        } else if text[at..].starts_with(end) {
            return at + end.len();
        } else if char == '\n' && !is_long {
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
        // Soft hyphen, spaces without width, marks of direction, a byte order mark in the middle.
        '\u{ad}'
        | '\u{180e}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{feff}' => true,
        _ => char.is_whitespace() || char.is_control(),
    }
}

/// The line, from 1, that follows these bytes.
pub(super) fn line_after(bytes: &[u8]) -> usize {
    1 + bytes.iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_sees_is_found_outside_of_strings_and_comments() {
        let strings = "a = \"\u{a0}\\\"\u{a0}\" # \u{a0}\nb = '\u{a0}\\'\nc = \"\"\"\n\u{a0}\"\n\"\"\"\nd = '''\n\u{a0}'''\n";
        assert_eq!(invisible(strings), None);
        for (char, name) in
            [('\u{a0}', "a non-breaking space (U+00A0)"), ('\u{200b}', "(U+200B)"), ('\0', "(U+0000)")]
        {
            let (line, reason) = invisible(&format!("{strings}e{char}= 1\n")).unwrap();
            assert_eq!(line, 8);
            assert!(reason.contains(name), "{reason}");
        }
        assert_eq!(invisible("a = \"open\n\u{a0}").unwrap().0, 2);
    }
}
