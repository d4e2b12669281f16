//! What monitoring asks a replica over HTTP.
//!
//! | path | |
//! |---|---|
//! | `/metrics` | numbers in OpenMetrics text ([`text`]) |
//! | `/live` | 200 while the replica starts or its loop turns |
//! | `/ready` | 200 while it has a place in a group that works |
//! | `/safe-to-stop` | 200 if the group can do without it now; otherwise why not |
//!
//! It runs on a thread of its own, and asks the replica only when somebody asks here.

/// The OpenMetrics text of `/metrics`.
pub mod text {
    use electrode_replica::Probes;
    use electrode_replica::node::vitals::Vitals;
    use hyper::header::HeaderValue;

    /// Its content type.
    pub const CONTENT_TYPE: HeaderValue = HeaderValue::from_static(Probes::METRICS_CONTENT_TYPE);

    /// Renders it.
    pub fn of(vitals: Vitals) -> String {
        vitals.to_openmetrics()
    }
}

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};
use tokio::sync::{Mutex, Semaphore, watch};

use crate::store::session::Group;
use electrode_replica::node::vitals::Monitor;
use electrode_replica::{Health, Probes};

/// How long a replica may take for one turn of its loop. A slow disk can hold it up for a while.
const TURN: Duration = Duration::from_secs(5);
/// How long is looked whether it can be stopped.
const LOOK: Duration = Duration::from_millis(500);
/// Connections at a time; others wait. They come out of the descriptors that the Redis listener leaves.
const CONNECTIONS_MAX: usize = 64;
/// Who has not asked by then makes room.
const QUESTION: Duration = Duration::from_secs(5);
/// Longest life of one.
const CONNECTION: Duration = Duration::from_secs(60);
/// Pause after a failed accept: without descriptors it fails again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves `listener` until the process ends. The group is reached from the network namespace of the calling thread.
pub fn serve(
    listener: TcpListener,
    monitor: Monitor,
    group: Group,
    replica: usize,
) -> io::Result<SocketAddr> {
    serve_probes(listener, Probes::new(monitor, group, replica)?)
}

/// Serves the probes of any node on `listener` until the process ends.
pub fn serve_probes(listener: TcpListener, probes: Probes) -> io::Result<SocketAddr> {
    serve_phases(listener, watch::channel(Phase::Running(probes)).1)
}

/// What there is to probe.
#[derive(Clone)]
pub(crate) enum Phase {
    /// There is no node yet, for this reason.
    Starting(String),
    Running(Probes),
}

/// Like [`serve_probes`], for a node that may not have started yet.
pub(crate) fn serve_phases(listener: TcpListener, phase: watch::Receiver<Phase>) -> io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("metrics".into()).spawn(move || {
        // The process may still hold capabilities for its endpoint.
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
    let checking = Arc::new(Mutex::new(()));
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (phase, checking) = (phase.clone(), Arc::clone(&checking));
        tokio::spawn(async move {
            let answer = service_fn(|request| answer(request, phase.borrow().clone(), Arc::clone(&checking)));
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

async fn answer(
    request: Request<Incoming>,
    phase: Phase,
    checking: Arc<Mutex<()>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    // One safe-to-stop check runs at a time, and the others wait without a thread.
    let turn = if request.uri().path() == "/safe-to-stop" { Some(checking.lock_owned().await) } else { None };
    let response = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        probe(request.method(), request.uri().path(), &phase)
    });
    Ok(response.await.unwrap_or_else(|_| say(StatusCode::INTERNAL_SERVER_ERROR, "cannot build the response")))
}

fn probe(method: &Method, path: &str, phase: &Phase) -> Response<Full<Bytes>> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return say(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported");
    }
    let unavailable = |reason: &dyn ToString| say(StatusCode::SERVICE_UNAVAILABLE, &reason.to_string());
    let not_found = || say(StatusCode::NOT_FOUND, "not found: use /metrics, /live, /ready or /safe-to-stop");
    let probes = match (phase, path) {
        (Phase::Running(probes), _) => probes,
        (Phase::Starting(_), "/live") => return say(StatusCode::OK, "starting"),
        (Phase::Starting(reason), "/ready" | "/safe-to-stop" | "/metrics") => return unavailable(reason),
        (Phase::Starting(_), _) => return not_found(),
    };
    match path {
        "/live" | "/ready" => match probes.health(TURN) {
            Health::Ready(_) | Health::NotReady(_) | Health::Failing if path == "/live" => {
                say(StatusCode::OK, "running")
            }
            health @ Health::Ready(_) => say(StatusCode::OK, &health.to_string()),
            health => unavailable(&health),
        },
        "/safe-to-stop" => match probes.safe_to_stop(LOOK) {
            Ok(()) => say(StatusCode::OK, "this replica is safe to stop"),
            Err(reason) => unavailable(&reason),
        },
        "/metrics" => {
            let Some(metrics) = probes.metrics(TURN) else { return unavailable(&Health::Unresponsive) };
            let mut response = say(StatusCode::OK, &metrics);
            response.headers_mut().insert(CONTENT_TYPE, text::CONTENT_TYPE);
            response
        }
        _ => not_found(),
    }
}

fn say(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    let mut response = Response::new(Full::from(format!("{text}{end}")));
    *response.status_mut() = status;
    response
}
