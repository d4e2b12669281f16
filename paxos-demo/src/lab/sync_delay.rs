//! The replica's side of `bench --sync-us`.
//!
//! A deployed replica cannot enable the delay by accident: the server build lacks the option, no file or
//! environment variable sets it, and it is refused unless the data is on tmpfs.

use std::io;
use std::path::Path;
use std::time::Duration;

use clap::{Arg, ArgMatches};
use electrode_replica::storage::files::RealFiles;

/// The hidden option of `replica`.
pub const OPTION: &str = "bench-sync-us";

/// Returns the definition of [`OPTION`].
pub fn option() -> Arg {
    Arg::new(OPTION).long(OPTION).hide(true).requires("data_dir").value_parser(clap::value_parser!(u32))
}

/// Delays this process's syncs if the option is present.
pub(crate) fn apply(matches: Option<&ArgMatches>, data_dir: Option<&Path>) -> io::Result<()> {
    let micros = matches.and_then(|matches| matches.get_one::<u32>(OPTION));
    let Some((micros, dir)) = micros.zip(data_dir) else { return Ok(()) };
    if !matches!(rustix::fs::statfs(dir)?.f_type as _, libc::TMPFS_MAGIC) {
        return Err(io::Error::other(format!("{} is not on tmpfs", dir.display())));
    }
    RealFiles::delay_syncs(Duration::from_micros((*micros).into()));
    Ok(())
}
