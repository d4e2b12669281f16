//! What monitoring asks a replica over HTTP.
//!
//! | path | |
//! |---|---|
//! | `/metrics` | numbers in OpenMetrics text ([`text`]) |
//! | `/live` | 200 while the replica's loop turns |
//! | `/ready` | 200 while it has a place in a group that works |
//! | `/safe-to-stop` | 200 if the group can do without it now; otherwise why not |
//!
//! It runs on a thread of its own, and asks the replica only when somebody asks here.

pub mod text;

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Mutex, Semaphore};

use crate::cli::moment::{Lookout, leader};
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::core::status::RoleName;
use electrode_replica::node::vitals::Monitor;

/// How long a replica may take for one turn of its loop. A slow disk can hold it up for a while.
const TURN: Duration = Duration::from_secs(5);
/// How long is looked whether it can be stopped.
const LOOK: Duration = Duration::from_millis(500);
/// Connections at a time; others wait.
const CONNECTIONS_MAX: usize = 256;
/// Who has not asked by then makes room.
const QUESTION: Duration = Duration::from_secs(5);
/// Longest life of one.
const CONNECTION: Duration = Duration::from_secs(60);
/// Pause after a failed accept: without descriptors it fails again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the answers are made of.
struct Context {
    monitor: Monitor,
    /// Asks the others; one look at a time.
    others: Arc<Mutex<Client>>,
    replica: usize,
}

/// Serves `listener` until the process ends. The group is reached from the network namespace of the calling thread.
pub fn serve(
    listener: TcpListener,
    monitor: Monitor,
    group: Group,
    replica: usize,
) -> io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let context = Arc::new(Context { monitor, others: Arc::new(Mutex::new(Client::open(group)?)), replica });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("metrics".into()).spawn(move || {
        runtime.block_on(async {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => accept(listener, context).await,
                Err(error) => tracing::error!("no metrics: {error}"),
            }
        });
    })?;
    Ok(address)
}

async fn accept(listener: tokio::net::TcpListener, context: Arc<Context>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let context = Arc::clone(&context);
        tokio::spawn(async move {
            let answer = service_fn(|request| {
                let context = Arc::clone(&context);
                async move { Ok::<_, Infallible>(answer(&request, context).await) }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(QUESTION)
                .serve_connection(TokioIo::new(stream), answer);
            // A client that goes away, whenever it does, is no error.
            let _ = tokio::time::timeout(CONNECTION, connection).await;
            drop(slot);
        });
    }
}

async fn answer<B>(request: &Request<B>, context: Arc<Context>) -> Response<Full<Bytes>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return say(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported");
    }
    let path = request.uri().path().to_owned();
    let made = match path.as_str() {
        "/safe-to-stop" => {
            let mut others = Arc::clone(&context.others).lock_owned().await;
            tokio::task::spawn_blocking(move || safe_to_stop(&mut others, context.replica)).await
        }
        "/metrics" | "/live" | "/ready" => {
            tokio::task::spawn_blocking(move || of_the_replica(&path, &context.monitor)).await
        }
        _ => return say(StatusCode::NOT_FOUND, "not found: use /metrics, /live, /ready or /safe-to-stop"),
    };
    made.unwrap_or_else(|_| say(StatusCode::INTERNAL_SERVER_ERROR, "cannot build the response"))
}

fn of_the_replica(path: &str, monitor: &Monitor) -> Response<Full<Bytes>> {
    let Some(vitals) = monitor.look(TURN) else {
        return say(StatusCode::SERVICE_UNAVAILABLE, "the replica's event loop does not respond");
    };
    match path {
        "/live" => say(StatusCode::OK, "running"),
        "/ready" => match vitals.status.replica.role {
            RoleName::Leader => say(StatusCode::OK, "leader"),
            RoleName::Follower if vitals.is_ready() => say(StatusCode::OK, "follower"),
            RoleName::Follower => say(StatusCode::SERVICE_UNAVAILABLE, "no contact with the leader"),
            role => say(StatusCode::SERVICE_UNAVAILABLE, &format!("not active in a view: {role:?}")),
        },
        _ => {
            let mut response = say(StatusCode::OK, &text::of(vitals));
            response.headers_mut().insert(CONTENT_TYPE, text::CONTENT_TYPE);
            response
        }
    }
}

fn safe_to_stop(others: &mut Client, replica: usize) -> Response<Full<Bytes>> {
    match Lookout::default().wait(others, Some(replica), LOOK) {
        Ok((statuses, None)) if leader(&statuses).is_none() => {
            say(StatusCode::SERVICE_UNAVAILABLE, "there is no leader")
        }
        Ok((_, None)) => say(StatusCode::OK, "this replica is safe to stop"),
        Ok((_, Some(obstacle))) => say(StatusCode::SERVICE_UNAVAILABLE, &obstacle),
        Err(error) => say(StatusCode::SERVICE_UNAVAILABLE, &format!("cannot query the group: {error}")),
    }
}

fn say(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    let mut response = Response::new(Full::from(format!("{text}{end}")));
    *response.status_mut() = status;
    response
}
