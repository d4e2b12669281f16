//! Output of `client get`.

use std::io::{self, ErrorKind, IsTerminal, Write};

use super::{EXIT_DONE, EXIT_NO_KEY};

/// Prints the raw bytes of a value, followed by a newline on a terminal.
pub(super) fn print(value: Option<Vec<u8>>) -> io::Result<u8> {
    let mut out = io::stdout().lock();
    let (mut bytes, code) = match value {
        Some(value) => (value, EXIT_DONE),
        None => (b"(nil)".to_vec(), EXIT_NO_KEY),
    };
    if code == EXIT_NO_KEY || out.is_terminal() {
        bytes.push(b'\n');
    }
    match out.write_all(&bytes).and_then(|()| out.flush()) {
        // A reader may close the pipe early, as `head` does.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(code),
    }
}
