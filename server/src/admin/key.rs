//! The `key` command: creates and rotates a group's keys.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Subcommand};
use electrode_replica::node::key_file::edit::{self, Step};
use electrode_replica::node::key_file::{KeyFile, KeyFileError};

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

/// Adds `--encrypt` and `--no-encrypt`. New fields in [`KeyArgs`] would break the public API.
pub(crate) fn augment(command: clap::Command) -> clap::Command {
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    let encrypt = flag("encrypt")
        .help("Encrypt with the new key, between members and to UDP clients. Requires client_key_file");
    let no_encrypt = flag("no-encrypt")
        .conflicts_with("encrypt")
        .help("Only authenticate with the new key. Without either flag, it encrypts if the current key does");
    command
        .mut_subcommand("new", |new| new.arg(&encrypt))
        .mut_subcommand("add", |add| add.args([&encrypt, &no_encrypt]))
}

/// Returns the value of the flags that [`augment`] added.
pub(crate) fn encrypt_flag(matches: &ArgMatches) -> Option<bool> {
    let (_, step) = matches.subcommand()?;
    let is_set = |name| matches!(step.try_get_one(name), Ok(Some(true)));
    is_set("encrypt").then_some(true).or(is_set("no-encrypt").then_some(false))
}

/// Applies one rotation step to a key file and prints the next step.
pub(crate) fn run(args: &KeyArgs, encrypt: Option<bool>) -> Result<(), KeyFileError> {
    let (file, step, next) = match args {
        KeyArgs::New { file } if encrypt == Some(true) => (
            file,
            Step::New,
            "run `key client`, copy both files to every member, and set key_file and client_key_file",
        ),
        KeyArgs::New { file } => (file, Step::New, "copy it to every member and set key_file"),
        KeyArgs::Add { file } => {
            (file, Step::Add, "once every member has reloaded it, run `key send` with the new key")
        }
        KeyArgs::Send { file, id } => (
            file,
            Step::Send(*id),
            "once every member has reloaded it and any client keys are renewed, run `key drop` with the old key",
        ),
        KeyArgs::Drop { file, id } => (file, Step::Drop(*id), "reload it on every member"),
        KeyArgs::Client { file, clients } => {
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
    println!("{}: {keys}. Next: {next} (a replica reloads its key file on SIGHUP).", file.display());
    Ok(())
}
