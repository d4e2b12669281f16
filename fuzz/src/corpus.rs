//! The stored inputs: one per line in `corpus/TARGET.txt`, and one per file in `regressions/TARGET/`.
//!
//! Lines are escaped with `std::ascii::escape_default`, so that text inputs and diffs stay readable.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Returns this crate's directory at build time.
pub fn crate_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the path of a target's corpus.
pub fn file(target: &str) -> PathBuf {
    crate_dir().join("corpus").join(format!("{target}.txt"))
}

/// Returns the directory of inputs on which a target once failed.
pub fn regressions(target: &str) -> PathBuf {
    crate_dir().join("regressions").join(target)
}

/// Reads a target's corpus. A missing file counts as empty.
///
/// # Errors
/// If the file cannot be read or contains an invalid escape.
pub fn read(target: &str) -> io::Result<Vec<Vec<u8>>> {
    let path = file(target);
    let text = match fs::read_to_string(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };
    let line = |(number, line): (usize, &str)| {
        unescape(line).ok_or_else(|| {
            let text = format!("{}: line {}: not an escaped input", path.display(), number + 1);
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    };
    text.lines().enumerate().map(line).collect()
}

/// Replaces a target's corpus, sorted by length and without duplicates.
///
/// # Errors
/// If the file cannot be written.
pub fn write(target: &str, mut inputs: Vec<Vec<u8>>) -> io::Result<()> {
    inputs.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    inputs.dedup();
    let text: String = inputs.iter().map(|input| format!("{}\n", input.escape_ascii())).collect();
    fs::write(file(target), text)
}

/// Returns the paths and contents of the files in `dir`, sorted by path. A missing directory counts as empty.
///
/// # Errors
/// If a file cannot be read.
pub fn files(dir: &Path) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    paths.into_iter().map(|path| fs::read(&path).map(|bytes| (path, bytes))).collect()
}

/// Reverses `escape_ascii`.
fn unescape(line: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(line.len());
    let mut rest = line.as_bytes();
    loop {
        let (byte, tail) = match rest {
            [] => return Some(bytes),
            [b'\\', b't', tail @ ..] => (b'\t', tail),
            [b'\\', b'r', tail @ ..] => (b'\r', tail),
            [b'\\', b'n', tail @ ..] => (b'\n', tail),
            [b'\\', b'x', high, low, tail @ ..] => {
                let digit = |digit: u8| char::from(digit).to_digit(16);
                ((digit(*high)? << 4 | digit(*low)?) as u8, tail)
            }
            [b'\\', quoted @ (b'\\' | b'\'' | b'"'), tail @ ..] => (*quoted, tail),
            [b'\\', ..] => return None,
            [byte, tail @ ..] => (*byte, tail),
        };
        bytes.push(byte);
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(unescape(&all.escape_ascii().to_string()), Some(all));
        assert_eq!(unescape(r"a\q"), None);
        assert_eq!(unescape(r"a\x1"), None);
        assert_eq!(unescape(r"\xzz"), None);
    }
}
