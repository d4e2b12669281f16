//! Replacements for `println!` and `eprintln!`. The standard macros panic if the output is closed, which must not stop a
//! replica or a cluster.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};

static IS_LOST: AtomicBool = AtomicBool::new(false);

#[doc(hidden)]
#[macro_export]
macro_rules! println {
    ($($text:tt)*) => { $crate::output::print_line(format_args!($($text)*)) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::output::print_error_line(format_args!($($text)*)) };
}

pub fn print_line(text: Arguments<'_>) {
    // A reader that closes the pipe early is not an error.
    if writeln!(io::stdout(), "{text}").is_err_and(|error| error.kind() != ErrorKind::BrokenPipe) {
        IS_LOST.store(true, Ordering::Relaxed);
    }
}

pub fn print_error_line(text: Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Returns whether a write to stdout has failed, such as on a full disk.
pub(crate) fn is_lost() -> bool {
    IS_LOST.load(Ordering::Relaxed)
}
