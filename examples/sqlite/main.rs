//! Replicated SQLite over HTTP. See ../README.md.

mod database;
mod digest;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Json, Router, body::Bytes, routing::post};
use database::{Database, Response, SQLITE_VERSION, Statements, VERSION_STATEMENT};
use electrode_examples::{Failure, read_failure, write_failure};
use electrode_replica::Node;

fn main() -> std::process::ExitCode {
    let routes = |node: Node<Database>| {
        (
            node.watch(),
            Router::new().route("/execute", post(execute)).route("/query", post(query)).with_state(node),
        )
    };
    electrode_examples::run(7400, |group, id| Node::on_disk(group, id, Database::open), routes)
}

type Reply = Result<(StatusCode, Json<Response>), Failure>;

async fn execute(State(node): State<Node<Database>>, body: Bytes) -> Reply {
    let write = async |mut statements: Statements| {
        statements.push(vec![VERSION_STATEMENT.into(), SQLITE_VERSION.into()]);
        let mut response = node.write(statements).await.map_err(write_failure)?;
        // The client did not ask for the rows of that statement.
        if let Response::Rows(results) = &mut response {
            results.pop();
        }
        Ok(response)
    };
    respond(&body, write).await
}

async fn query(State(node): State<Node<Database>>, body: Bytes) -> Reply {
    respond(&body, async |statements| node.read(statements).await.map_err(read_failure)).await
}

async fn respond(body: &[u8], run: impl AsyncFnOnce(Statements) -> Result<Response, Failure>) -> Reply {
    let response = match serde_json::from_slice(body) {
        Ok(statements) => run(statements).await?,
        Err(error) => Response::Failed { error: error.to_string() },
    };
    Ok((
        if matches!(response, Response::Rows(_)) { StatusCode::OK } else { StatusCode::BAD_REQUEST },
        Json(response),
    ))
}
