//! The command line and HTTP server that both examples share.

use std::path::PathBuf;
use std::process::ExitCode;

use axum::http::StatusCode;
use axum::{Json, Router, routing::get};
use clap::Parser;
use electrode_replica::{Builder, Durability, Group, MachineError, RawNode, Reason, Watch, WriteError};
use serde_json::json;
use tokio::{net::TcpListener, task::JoinSet};

/// Runs three members on loopback or, with --config, one member of a group. A member serves HTTP on the TCP port of its own address.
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
    /// Marks the first start of this member
    #[arg(long, requires = "config")]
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
    let (group, ids, bootstrap) = match options.config.zip(options.id) {
        Some((config, id)) => (Group::load(config)?, id..=id, options.bootstrap),
        None => {
            let addresses = (first_port..first_port + 3).map(|port| ([127, 0, 0, 1], port).into());
            let mut group = Group::new(first_port.into(), addresses.collect());
            group.set_durability(Durability::Disk);
            // Inferring a first start is safe only because one directory holds the whole group.
            (group, 0..=2, (0..3).all(|id| !options.dir.join(id.to_string()).exists()))
        }
    };
    let mut members = JoinSet::new();
    for id in ids {
        let address = *group.replicas.get(usize::from(id)).ok_or("--id names no member of the group")?;
        let listener = TcpListener::bind(address).await.map_err(|error| format!("{address}: {error}"))?;
        let node = builder(group.clone(), id)
            .data_dir(options.dir.join(id.to_string()))
            .bootstrap(bootstrap)
            .replaces_lost(options.replace)
            .notices(move |notice| eprintln!("member {id}: {notice}"))
            .start()?;
        let (mut watch, router) = routes(node);
        let watched = watch.clone();
        let status = move || async move {
            let status = watched.current();
            Json(json!({ "leader": status.leader, "view": status.view, "applied": status.applied }))
        };
        tokio::spawn(axum::serve(listener, router.route("/status", get(status))).into_future());
        println!("member {id} serves http://{address}");
        members.spawn(async move {
            while watch.changed().await.is_some() {}
            watch.current().stopped
        });
    }
    members.join_next().await.transpose()?.flatten().map_or(Ok(()), |cause| Err(cause.into()))
}
