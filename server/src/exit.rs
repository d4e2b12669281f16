//! The exit codes of all commands, on which scripts rely.

/// Exit code for success.
pub const EXIT_DONE: u8 = 0;
/// Exit code for a failure or an incorrect result.
pub const EXIT_FAILED: u8 = 1;
/// Exit code for a usage error, the same as clap's.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `client get` if the key does not exist.
pub const EXIT_NO_KEY: u8 = 3;
