//! The HTTP server for metrics and health probes.
//!
//! | path | response |
//! |---|---|
//! | `/metrics` | the metrics of the replica and of the process, in the format that the request accepts |
//! | `/live` | 200 while the replica is starting or its run loop responds |
//! | `/ready` | 200 while the group can rely on it; otherwise 503 with the reason |
//! | `/safe-to-stop` | 200 if it can be stopped now; otherwise 503 with the reason |
//!
//! The server has its own thread, and queries the replica only on request.

mod process;

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue, VARY};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};
use tokio::sync::{Mutex, Semaphore, watch};

use electrode_replica::{Health, Probes};

/// How long the replica's run loop may take to respond. A slow disk can stall it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent HTTP connections; further ones wait. Their file descriptors come from those
/// that the Redis listener keeps in reserve.
const CONNECTIONS_MAX: usize = 64;
/// How long a connection may take to send its request headers before it is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// Pause after a failed `accept`. If the process is out of file descriptors, an immediate retry would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state of the probed node.
#[derive(Clone)]
pub(crate) enum Phase {
    /// The node has not started yet. The string says what it is waiting for.
    Starting(String),
    Running(Probes),
}

/// Serves the probes of a node on `listener` until the process ends. The node may not have started yet.
pub(crate) fn serve_phases(listener: TcpListener, phase: watch::Receiver<Phase>) -> io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("metrics".into()).spawn(move || {
        // The process may still hold capabilities in order to load its eBPF programs. This thread needs none.
        let none = CapabilitySet::empty();
        if let Err(error) =
            set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
        {
            tracing::warn!("the metrics thread cannot drop its capabilities: {error}");
        }
        runtime.block_on(async {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => accept(listener, phase).await,
                Err(error) => tracing::error!("no metrics: {error}"),
            }
        });
    })?;
    Ok(address)
}

async fn accept(listener: tokio::net::TcpListener, phase: watch::Receiver<Phase>) {
    let stop_check_lock = Arc::new(Mutex::new(()));
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (phase, stop_check_lock) = (phase.clone(), Arc::clone(&stop_check_lock));
        tokio::spawn(async move {
            let service =
                service_fn(|request| respond(request, phase.borrow().clone(), Arc::clone(&stop_check_lock)));
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            // A client may disconnect at any time.
            let _ = tokio::time::timeout(CONNECTION_LIFETIME, connection).await;
            drop(slot);
        });
    }
}

async fn respond(
    request: Request<Incoming>,
    phase: Phase,
    stop_check_lock: Arc<Mutex<()>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    // Only one safe-to-stop check runs at a time. Other requests wait on the async lock, so that they occupy no blocking thread.
    let guard =
        if request.uri().path() == "/safe-to-stop" { Some(stop_check_lock.lock_owned().await) } else { None };
    let response = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        probe(&request, &phase)
    });
    Ok(response
        .await
        .unwrap_or_else(|_| text_response(StatusCode::INTERNAL_SERVER_ERROR, "cannot build the response")))
}

fn probe(request: &Request<Incoming>, phase: &Phase) -> Response<Full<Bytes>> {
    let path = request.uri().path();
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported");
    }
    let unavailable =
        |reason: &dyn ToString| text_response(StatusCode::SERVICE_UNAVAILABLE, &reason.to_string());
    let not_found =
        || text_response(StatusCode::NOT_FOUND, "not found: use /metrics, /live, /ready or /safe-to-stop");
    let probes = match (phase, path) {
        (Phase::Running(probes), _) => probes,
        (Phase::Starting(_), "/live") => return text_response(StatusCode::OK, "starting"),
        (Phase::Starting(reason), "/ready" | "/safe-to-stop" | "/metrics") => return unavailable(reason),
        (Phase::Starting(_), _) => return not_found(),
    };
    match path {
        "/live" | "/ready" => match probes.health_with_reason(PROBE_TIMEOUT) {
            (Health::Ready(_) | Health::NotReady(_) | Health::Failing, _) if path == "/live" => {
                text_response(StatusCode::OK, "running")
            }
            (Health::Ready(_), role) => text_response(StatusCode::OK, &role),
            (_, reason) => unavailable(&reason),
        },
        "/safe-to-stop" => match probes.safe_to_stop(STOP_CHECK_TIMEOUT) {
            Ok(()) => text_response(StatusCode::OK, "this replica is safe to stop"),
            Err(reason) => unavailable(&reason),
        },
        "/metrics" => {
            let Some(metrics) = probes.metrics(PROBE_TIMEOUT) else {
                return unavailable(&Health::Unresponsive);
            };
            let accepted: Vec<_> =
                request.headers().get_all(ACCEPT).iter().flat_map(HeaderValue::to_str).collect();
            let (content_type, page) = Probes::format_metrics(
                process::metrics() + &client_metrics() + &metrics,
                &accepted.join(","),
            );
            let mut response = text_response(StatusCode::OK, &page);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            response.headers_mut().insert(VARY, ACCEPT.into());
            response
        }
        _ => not_found(),
    }
}

fn text_response(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    let mut response = Response::new(Full::from(format!("{text}{end}")));
    *response.status_mut() = status;
    response
}

/// Returns the metrics of the clients in this process, which forward Redis commands and probe the peers.
fn client_metrics() -> String {
    let (name, count) =
        ("electrode_client_failed_sends", electrode_replica::internal::client::failed_sends());
    let help = "Datagrams of forwarded Redis commands and of probes that could not be sent";
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name}_total {count}\n")
}
