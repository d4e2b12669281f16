//! The command line and HTTP server that the two HTTP examples share.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use axum::http::StatusCode;
use axum::{Json, Router, routing::get};
use clap::Parser;
use electrode_replica::{Builder, Durability, Group, MachineError, RawNode, Reason, Watch, WriteError};
use serde_json::json;
use tokio::net::{TcpListener, UnixListener, UnixSocket};
use tokio::task::JoinSet;

/// Runs three members on loopback or, with --config, one member of a group. Without --socket, a member serves HTTP on the TCP
/// port of its own address.
#[derive(Parser)]
struct Options {
    /// Holds the data directory of each member
    dir: PathBuf,
    /// The group's cluster.toml
    #[arg(long, requires = "id")]
    config: Option<PathBuf>,
    /// This member's index in cluster.toml
    #[arg(long, requires = "config")]
    id: Option<u8>,
    /// Serves HTTP on a Unix socket that only this user can reach. A group with keys needs this
    #[arg(long, requires = "config", value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Marks the first start. Without it, an empty directory is an error, because its name may be mistyped
    #[arg(long)]
    bootstrap: bool,
    /// Replaces a member whose directory is lost
    #[arg(long, requires = "config", conflicts_with = "bootstrap")]
    replace: bool,
}

/// An HTTP status and its explanation.
pub type Failure = (StatusCode, String);

/// Maps a write error to an HTTP status. Only 504, an unknown outcome, is unsafe to retry.
pub fn write_failure(error: WriteError) -> Failure {
    let status = match error {
        WriteError::NotApplied(Reason::TooLong { .. }) => StatusCode::PAYLOAD_TOO_LARGE,
        WriteError::NotApplied(_) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::GATEWAY_TIMEOUT,
    };
    (status, error.to_string())
}

/// Maps a read error to status 503, because a read is always safe to retry.
pub fn read_failure(reason: Reason) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}

/// Runs the members until one of them stops. The loopback group uses three ports from `first_port` on.
#[tokio::main(flavor = "current_thread")]
pub async fn run<N: From<RawNode>>(
    first_port: u16,
    builder: fn(Group, u8) -> Builder<N>,
    routes: fn(N) -> (Watch, Router),
) -> ExitCode {
    let Err(error) = serve(Options::parse(), first_port, builder, routes).await else {
        return ExitCode::SUCCESS;
    };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn serve<N: From<RawNode>>(
    options: Options,
    first_port: u16,
    builder: fn(Group, u8) -> Builder<N>,
    routes: fn(N) -> (Watch, Router),
) -> Result<(), MachineError> {
    let (group, ids) = match options.config.zip(options.id) {
        Some((config, id)) => (Group::load(config)?, id..=id),
        None => {
            let addresses = (first_port..first_port + 3).map(|port| ([127, 0, 0, 1], port).into());
            let mut group = Group::new(first_port.into(), addresses.collect());
            group.set_durability(Durability::Disk);
            (group, 0..=2)
        }
    };
    if group.protected && group.key_file.is_some() && options.socket.is_none() {
        return Err("HTTP over TCP has neither passwords nor encryption, so it would bypass the group's keys: use --socket".into());
    }
    let mut members = JoinSet::new();
    for id in ids {
        let address = *group.replicas.get(usize::from(id)).ok_or("--id names no member of the group")?;
        let name =
            options.socket.as_ref().map_or(format!("http://{address}"), |path| path.display().to_string());
        let listener = match &options.socket {
            Some(path) => listen_privately(path).map(Listener::Unix),
            None => TcpListener::bind(address).await.map(Listener::Tcp),
        };
        let listener = listener.map_err(|error| format!("{name}: {error}"))?;
        let node = builder(group.clone(), id)
            .data_dir(options.dir.join(id.to_string()))
            .bootstrap(options.bootstrap)
            .replaces_lost(options.replace)
            .notices(move |notice| eprintln!("member {id}: {notice}"))
            .start()?;
        let (mut watch, router) = routes(node);
        let watched = watch.clone();
        let status = move || async move {
            let status = watched.current();
            Json(json!({ "leader": status.leader, "view": status.view, "applied": status.applied }))
        };
        let router = router.route("/status", get(status));
        match listener {
            Listener::Tcp(listener) => tokio::spawn(axum::serve(listener, router).into_future()),
            Listener::Unix(listener) => tokio::spawn(axum::serve(listener, router).into_future()),
        };
        println!("member {id} serves {name}");
        members.spawn(async move {
            while watch.changed().await.is_some() {}
            watch.current().stopped
        });
    }
    members.join_next().await.transpose()?.flatten().map_or(Ok(()), |cause| Err(cause.into()))
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Listens on a Unix socket that only this user can reach. It replaces a socket that an earlier process has left behind.
fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    // Nobody can connect before `listen`, so the umask does not matter.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(1024)
}
