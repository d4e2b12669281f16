//! Replicated SQLite over HTTP. See ../README.md.

mod database;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::{Router, body::Bytes, routing::post};
use database::Database;
use electrode_examples::{Failure, read_failure, write_failure};
use electrode_replica::RawNode;

fn main() -> std::process::ExitCode {
    let routes = |node: RawNode| {
        (
            node.watch(),
            Router::new().route("/execute", post(execute)).route("/query", post(query)).with_state(node),
        )
    };
    electrode_examples::run(7400, |group, id| RawNode::on_disk(group, id, Database::open), routes)
}

async fn execute(State(node): State<RawNode>, body: Bytes) -> Result<impl IntoResponse, Failure> {
    node.write(body.into()).await.map(respond).map_err(write_failure)
}

async fn query(State(node): State<RawNode>, body: Bytes) -> Result<impl IntoResponse, Failure> {
    node.read(body.into()).await.map(respond).map_err(read_failure)
}

fn respond(json: Vec<u8>) -> impl IntoResponse {
    let status = if json.starts_with(br#"{"error""#) { StatusCode::BAD_REQUEST } else { StatusCode::OK };
    (status, [(header::CONTENT_TYPE, "application/json")], json)
}
