//! Threads that measure when a group is available.
//!
//! *Probes* measure the group's downtime: each replica gets a new small write every millisecond, without
//! retries. The *client* measures the downtime that users see: it sends one request at a time, with the
//! library's retries.

use std::collections::HashMap;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::lab::workload::batch_socket::is_readable_within;
use crate::store::Command;
use crate::store::client::Client;
use crate::store::session::{Group, Session};
use electrode_replica::internal::wire::message::ReplyStatus;

/// The interval between probes to one replica, which is the resolution of the measurement.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause of the client between two requests.
const CLIENT_PAUSE: Duration = Duration::from_millis(1);

/// A request that was served.
#[derive(Copy, Clone, Debug)]
pub(crate) struct CompletedRequest {
    /// When it was first sent.
    pub sent_at: Instant,
    /// When the response arrived.
    pub completed_at: Instant,
}

/// A thread that sends requests and reports the completed ones. It stops on drop.
#[derive(Debug)]
pub(crate) struct Prober {
    served: Receiver<CompletedRequest>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Prober {
    /// Starts sending probes on `socket`.
    pub(crate) fn probes(socket: UdpSocket, group: Group) -> io::Result<Self> {
        socket.set_read_timeout(Some(PROBE_INTERVAL))?;
        Self::start("probes", move |served, stop| probe(&socket, &group, served, stop))
    }

    /// Starts a client with retries.
    pub(crate) fn client(mut client: Client) -> io::Result<Self> {
        Self::start("client", move |served, stop| {
            while !stop.load(Ordering::Relaxed) {
                let sent_at = Instant::now();
                if client.put(b"client", b"value").is_ok() {
                    let _ = served.send(CompletedRequest { sent_at, completed_at: Instant::now() });
                }
                std::thread::sleep(CLIENT_PAUSE);
            }
        })
    }

    fn start(
        name: &str,
        work: impl FnOnce(&Sender<CompletedRequest>, &AtomicBool) + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, served) = channel();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || work(&sender, &stopped))?;
        Ok(Self { served, stop, thread: Some(thread) })
    }

    /// Returns when the first request sent after `since` completed, or `None` on timeout. Earlier requests do
    /// not count, because their responses may already have been in flight.
    pub(crate) fn first_response(&self, since: Instant, timeout: Duration) -> Option<Instant> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let served = self.served.recv_timeout(remaining).ok()?;
            if served.sent_at > since {
                return Some(served.completed_at);
            }
        }
    }

    /// Returns the longest gap between responses and the highest latency, from `since` until now.
    pub(crate) fn max_gap_and_latency(&self, since: Instant) -> (Duration, Duration) {
        let (mut last, mut gap, mut latency) = (since, Duration::ZERO, Duration::ZERO);
        for CompletedRequest { sent_at, completed_at } in
            self.served.try_iter().filter(|served| served.completed_at > since)
        {
            gap = gap.max(completed_at.saturating_duration_since(last));
            latency = latency.max(completed_at - sent_at);
            last = completed_at;
        }
        (gap.max(last.elapsed()), latency)
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn probe(socket: &UdpSocket, group: &Group, served: &Sender<CompletedRequest>, stop: &AtomicBool) {
    let command = Command::Set { key: b"probe", value: b"value" }.encoded().expect("a short key");
    // Each probe has its own session, so a lost one blocks no other.
    let mut in_flight: HashMap<u64, Session> = HashMap::new();
    let mut buffer = [0; 2048];
    let mut next = Instant::now();
    let mut target = 0;
    while !stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        if now >= next {
            next = now + PROBE_INTERVAL / group.members().len() as u32;
            in_flight.retain(|_, session| now.duration_since(session.started()) < PROBE_TIMEOUT);
            let mut session = Session::new(target);
            session.begin(group, &command, now);
            // A send error counts as packet loss.
            for packet in session.packets() {
                let _ = socket.send_to(packet, group.members()[target]);
            }
            in_flight.insert(session.id(), session);
            target = (target + 1) % group.members().len();
        }
        // Poll instead of blocking in `recv`, because the socket's read timeout would be rounded to whole jiffies.
        if !is_readable_within(socket, next.saturating_duration_since(now)).unwrap_or(false) {
            continue;
        }
        let Ok(length) = socket.recv(&mut buffer) else { continue };
        if let Some(reply) = group.parse_reply(group.decrypt(&mut buffer[..length]))
            && let Some(mut session) = in_flight.remove(&reply.client)
        {
            let (sent_at, completed_at) = (session.started(), Instant::now());
            // A probe is never sent again, but its reply can tell the later ones how to number their sessions.
            session.on_reply(group, &reply, completed_at);
            if reply.status == ReplyStatus::Ok {
                let _ = served.send(CompletedRequest { sent_at, completed_at });
            }
        }
    }
}
