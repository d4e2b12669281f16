//! The `key` command: creates and rotates a group's keys.

use std::path::PathBuf;

use clap::Subcommand;
use electrode_replica::internal::config::edit::Step;
use electrode_replica::internal::config::{KeyFile, KeyFileError, edit};

const ENCRYPT_HELP: &str =
    "Encrypt with the new key, between members and to UDP clients. Requires client_key_file";

/// Create and rotate a group's keys for authentication and encryption.
///
/// A group with a key file accepts a member's packet only if one of the group's keys authenticates it. Each replica
/// reads its copy of the file at startup and on SIGHUP; `client status` shows the loaded keys. To rotate the key of
/// a running group, complete each step on every replica (copy the file, send SIGHUP, check the status) before the
/// next:
///
///   paxos-demo key add FILE      # add key 2: replicas accept both keys
///   paxos-demo key send FILE 2   # replicas send with the new key
///   paxos-demo key client FILE CLIENTS   # with client_key_file: copy it to clients and members
///   paxos-demo key drop FILE 1   # replicas reject the old key
///
/// A replica drops packets that use a key it has not loaded yet. Its status counts them as drop_key.
/// To enable encryption, begin a rotation with `key add --encrypt`.
#[derive(Clone, Debug, Subcommand)]
#[command(verbatim_doc_comment)]
#[non_exhaustive]
pub enum KeyCommand {
    /// Create a key file with a new key, ID 1, which encrypts.
    New {
        /// The key file, which must not exist yet.
        file: PathBuf,
        #[arg(long, help = ENCRYPT_HELP)]
        encrypt: bool,
        /// Only authenticate with the new key, so that anyone on the network can read the data
        #[arg(long, conflicts_with = "encrypt")]
        no_encrypt: bool,
    },
    /// Add a new key, which is accepted but not yet used for sending.
    Add {
        /// The key file.
        file: PathBuf,
        #[arg(long, help = ENCRYPT_HELP)]
        encrypt: bool,
        /// Only authenticate with the new key. Without either flag, it encrypts if the current key does
        #[arg(long, conflicts_with = "encrypt")]
        no_encrypt: bool,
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
        /// The client key file. An earlier one is overwritten.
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

/// Applies one rotation step to a key file and prints the next step.
pub(crate) fn run(command: &KeyCommand) -> Result<(), KeyFileError> {
    let encrypt = match command {
        KeyCommand::New { encrypt: true, .. } | KeyCommand::Add { encrypt: true, .. } => Some(true),
        KeyCommand::New { no_encrypt: true, .. } | KeyCommand::Add { no_encrypt: true, .. } => Some(false),
        _ => None,
    };
    let (file, step, next) = match command {
        KeyCommand::New { file, .. } => (
            file,
            Step::New,
            "run `key client`, copy both files to every member, and set key_file and client_key_file",
        ),
        KeyCommand::Add { file, .. } => {
            (file, Step::Add, "once every member has reloaded it, run `key send` with the new key")
        }
        KeyCommand::Send { file, id } => (
            file,
            Step::Send(*id),
            "once every member has reloaded it and any client keys are renewed, run `key drop` with the old key",
        ),
        KeyCommand::Drop { file, id } => (file, Step::Drop(*id), "reload it on every member"),
        KeyCommand::Client { file, clients } => {
            edit::write_client_keys(file, clients)?;
            let keys = KeyFile::load(clients)?;
            println!(
                "{}: {keys}. Next: copy it to the clients and members, and set client_key_file",
                clients.display()
            );
            return Ok(());
        }
    };
    let keys = edit::apply(file, step, encrypt)?;
    println!(
        "{}: {keys}. Next: {next} (`paxos-demo replica` reloads its key file on SIGHUP, and an embedded node on `reload_keys`).",
        file.display()
    );
    Ok(())
}
