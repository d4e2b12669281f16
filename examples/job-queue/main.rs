//! A replicated job queue with leases and long-polling workers. See ../README.md.

mod queue;

use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing::post};
use electrode_examples::{Failure, read_failure, write_failure};
use electrode_replica::Node;
use queue::{Command, Outcome, PAYLOAD_BYTES_MAX, Queue};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LeaseRequest {
    lease_ms: u32,
    #[serde(default)]
    wait_ms: u32,
}

fn main() -> std::process::ExitCode {
    let routes = |node: Node<Queue>| {
        let router = Router::new()
            .route("/jobs", post(push).get(counts))
            .route("/leases", post(lease))
            .route("/leases/{id}/{attempt}", post(extend).delete(complete))
            .layer(DefaultBodyLimit::max(PAYLOAD_BYTES_MAX));
        (node.watch(), router.with_state(node))
    };
    electrode_examples::run(7410, Node::builder, routes)
}

async fn push(State(node): State<Node<Queue>>, payload: String) -> Result<Outcome, Failure> {
    node.write(Command::Push { payload }).await.map_err(write_failure)
}

async fn counts(State(node): State<Node<Queue>>) -> Result<Outcome, Failure> {
    node.read(()).await.map_err(read_failure)
}

/// Leases a job, waiting up to `wait_ms` for one. Waiting causes no traffic, because the handler retries the
/// write only when this member's state has a ready job.
async fn lease(
    State(node): State<Node<Queue>>,
    Json(request): Json<LeaseRequest>,
) -> Result<Outcome, Failure> {
    let (deadline, writer) = (Instant::now() + Duration::from_millis(request.wait_ms.into()), node.writer());
    loop {
        let outcome = writer
            .write(Command::Lease { lease_ms: request.lease_ms.into() })
            .await
            .map_err(write_failure)?;
        let Outcome::Empty = outcome else { return Ok(outcome) };
        let ready = async {
            // An older state could still show the job that another worker has taken.
            node.wait_applied(writer.last_op()).await?;
            node.wait_until(|queue| queue.has_ready().then_some(())).await
        };
        match timeout_at(deadline, ready).await {
            Ok(ready) => ready.map_err(read_failure)?,
            Err(_) => return Ok(outcome),
        }
    }
}

async fn extend(
    State(node): State<Node<Queue>>,
    Path((id, attempt)): Path<(u64, u64)>,
    Json(request): Json<LeaseRequest>,
) -> Result<Outcome, Failure> {
    node.write(Command::Extend { id, attempt, lease_ms: request.lease_ms.into() })
        .await
        .map_err(write_failure)
}

async fn complete(
    State(node): State<Node<Queue>>,
    Path((id, attempt)): Path<(u64, u64)>,
) -> Result<Outcome, Failure> {
    node.write(Command::Complete { id, attempt }).await.map_err(write_failure)
}

impl IntoResponse for Outcome {
    fn into_response(self) -> Response {
        match self {
            Self::Pushed { id } => Json(json!({ "id": id })).into_response(),
            Self::Leased(job) => Json(job).into_response(),
            Self::Done | Self::Empty => StatusCode::NO_CONTENT.into_response(),
            Self::LeaseLost => (StatusCode::CONFLICT, "this attempt holds no lease").into_response(),
            Self::Counts { ready, leased, completed } => {
                Json(json!({ "ready": ready, "leased": leased, "completed": completed })).into_response()
            }
        }
    }
}
