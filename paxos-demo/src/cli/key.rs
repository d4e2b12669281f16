//! Options of `key`.

use std::path::PathBuf;

use clap::Subcommand;

/// Steps of `key`.
#[derive(Clone, Debug, Subcommand)]
pub enum KeyArgs {
    /// Create a key file with a new key, ID 1.
    New {
        /// The key file, which must not exist yet.
        file: PathBuf,
    },
    /// Add a new key, which is accepted but not yet used for sending.
    Add {
        /// The key file.
        file: PathBuf,
    },
    /// Send with this key from now on.
    Send {
        /// The key file.
        file: PathBuf,
        /// Key ID.
        id: u32,
    },
    /// Create the file that clients need if cluster.toml sets client_key_file. It cannot authenticate a member.
    Client {
        /// The group's key file.
        file: PathBuf,
        /// The client key file; overwritten if it exists.
        clients: PathBuf,
    },
    /// Remove a key that is not used for sending.
    Drop {
        /// The key file.
        file: PathBuf,
        /// Key ID.
        id: u32,
    },
}
