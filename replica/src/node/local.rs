//! The local transport: clients in a replica's process reach it through its submission queue, without a network.
//!
//! The calls of a [`Node`](crate::Node) submit whole requests. A server that runs its own sessions, as the
//! Redis front end does, submits their messages through a [`LocalClient`], which behaves like a UDP socket: a
//! full queue drops messages, and the session retries.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use electrode::internal::clock::yield_was_contended;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::client::queue::Queue;
use crate::client::session::LocalMessage;
use crate::util::lock;

/// The queue's size limit. It keeps the commands of abandoned requests from piling up while the driver is stuck.
const BYTES_MAX: usize = 64 << 20;
/// This many queued messages make a full batch, so the replica is woken without waiting for more.
const FULL_BATCH: usize = 64;
/// With at most this many requests in flight, clients busy-poll for the responses.
const LIGHT_LOAD_MAX: usize = 2;
/// The number of polls between two CPU yields. A yield costs about as much as a poll.
const POLLS_PER_YIELD: usize = 8;
/// A client that sent this many messages in a row does not wait to batch with others.
const SOLE_CLIENT_THRESHOLD: usize = 8;

/// Responses, each with the slot of its client.
pub(super) type Replies = Vec<(usize, Vec<u8>)>;

/// The clients' end of the transport.
#[derive(Clone, Debug)]
pub struct LocalTransport(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    queue: Arc<Queue>,
    replies: Mutex<Replies>,
    /// Wakes [`LocalTransport::dispatch_responses`].
    replied: Notify,
    slots: Mutex<Slots>,
    inline_runner: OnceLock<InlineRunner>,
    was_rung: AtomicBool,
    volumes_full: AtomicBool,
    protocol_version: AtomicU8,
    /// The number of messages that all clients have sent.
    sent: AtomicUsize,
}

/// Runs the driver on the calling thread if it is parked. Returns whether the driver's thread can stay parked.
struct InlineRunner(Box<dyn Fn() -> bool + Send + Sync + UnwindSafe + RefUnwindSafe>);

impl std::fmt::Debug for InlineRunner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InlineRunner")
    }
}

#[derive(Debug, Default)]
struct Slots {
    senders: Vec<Option<UnboundedSender<Vec<u8>>>>,
    free: Vec<usize>,
}

impl LocalTransport {
    pub(super) fn new(queue: Arc<Queue>) -> Self {
        Self(Arc::new(Shared {
            queue,
            replies: Mutex::default(),
            replied: Notify::new(),
            slots: Mutex::default(),
            inline_runner: OnceLock::new(),
            was_rung: AtomicBool::new(false),
            volumes_full: AtomicBool::new(false),
            protocol_version: AtomicU8::new(0),
            sent: AtomicUsize::new(0),
        }))
    }

    pub(super) fn set_busy_poll(&self, time: Duration) {
        self.0.queue.busy_poll.set_slice(time);
    }

    pub(super) fn publish(&self, are_full: bool, protocol_version: u8) {
        // A store would take the cache line from the clients' threads.
        if self.0.volumes_full.load(Ordering::Relaxed) != are_full {
            self.0.volumes_full.store(are_full, Ordering::Relaxed);
        }
        if self.0.protocol_version.load(Ordering::Relaxed) != protocol_version {
            self.0.protocol_version.store(protocol_version, Ordering::Relaxed);
        }
    }

    /// Moves the replica's responses to the completion queue.
    pub(super) fn complete(&self, new: &mut Replies) {
        if new.is_empty() {
            return;
        }
        lock(&self.0.replies).append(new);
        self.0.replied.notify_one();
    }

    /// Connects a client.
    pub fn connect(&self) -> LocalClient {
        let (sender, replies) = unbounded_channel();
        let mut slots = lock(&self.0.slots);
        let slot = slots.free.pop().unwrap_or(slots.senders.len());
        if slot == slots.senders.len() {
            slots.senders.push(None);
        }
        slots.senders[slot] = Some(sender);
        LocalClient { transport: self.clone(), slot, replies, last_sequence: 0, consecutive: 0 }
    }

    /// Sets the closure with which a client thread runs the driver itself instead of waking the driver's thread.
    pub(super) fn set_inline_runner(
        &self,
        inline_runner: impl Fn() -> bool + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) {
        self.0.inline_runner.get_or_init(|| InlineRunner(Box::new(inline_runner)));
    }

    /// Returns whether a client has called [`Self::ring`] to wake the replica since the last call.
    pub(super) fn was_rung(&self) -> bool {
        self.0.was_rung.load(Ordering::Relaxed) && self.0.was_rung.swap(false, Ordering::Relaxed)
    }

    /// Makes the replica process the queued messages: inline if it is a parked leader, otherwise by waking it.
    ///
    /// Call this when all clients are waiting, so that their requests are batched. With tokio, that is when a
    /// current-thread runtime parks.
    pub fn ring(&self) {
        let sent = self.0.queue.pending().messages.len();
        if sent == 0 {
            return;
        }
        self.0.was_rung.store(true, Ordering::Relaxed);
        if self.0.inline_runner.get().is_some_and(|InlineRunner(run)| run()) {
            return;
        }
        self.0.queue.doorbell.ring();
        let time = self.busy_poll_time();
        if sent <= LIGHT_LOAD_MAX && !time.is_zero() {
            let start = Instant::now();
            while lock(&self.0.replies).is_empty() && start.elapsed() < time && !yield_was_contended() {}
        }
    }

    /// Dispatches responses to the clients, forever. Spawn it on their runtime, where wake-ups are cheaper than from the replica's thread.
    /// `yield_now` yields to the runtime, like tokio's `yield_now`.
    pub async fn dispatch_responses<F: Future>(self, yield_now: fn() -> F) {
        let mut replies = Replies::new();
        loop {
            self.0.replied.notified().await;
            std::mem::swap(&mut *lock(&self.0.replies), &mut replies);
            // The count is 0 if the only client has taken its response directly.
            let is_light_load = replies.len() <= LIGHT_LOAD_MAX;
            {
                let slots = lock(&self.0.slots);
                for (slot, reply) in replies.drain(..) {
                    if let Some(Some(client)) = slots.senders.get(slot) {
                        // The client may have disconnected.
                        let _ = client.send(reply);
                    }
                }
            }
            if is_light_load {
                self.poll_for_more(yield_now).await;
            }
        }
    }

    /// Keeps the runtime awake for the next request under light load.
    async fn poll_for_more<F: Future>(&self, yield_now: fn() -> F) {
        if !self.0.queue.pending().messages.is_empty() {
            yield_now().await;
            return self.ring();
        }
        let (sent, time) = (self.0.sent.load(Ordering::Relaxed), 2 * self.busy_poll_time());
        let mut start = None;
        while !time.is_zero() {
            for _ in 0..POLLS_PER_YIELD {
                yield_now().await;
                if self.0.sent.load(Ordering::Relaxed) != sent || !lock(&self.0.replies).is_empty() {
                    return self.ring();
                }
            }
            if start.get_or_insert_with(Instant::now).elapsed() >= time || yield_was_contended() {
                return;
            }
        }
    }

    fn busy_poll_time(&self) -> Duration {
        self.0.queue.busy_poll.slice()
    }
}

/// The connection of one client.
#[derive(Debug)]
pub struct LocalClient {
    transport: LocalTransport,
    slot: usize,
    replies: UnboundedReceiver<Vec<u8>>,
    /// The transport-wide sequence number of this client's last message.
    last_sequence: usize,
    /// The number of messages that this client has sent since another client last sent one.
    consecutive: usize,
}

impl LocalClient {
    /// See [`Status::volumes_full`](crate::Status::volumes_full).
    pub fn volumes_full(&self) -> bool {
        self.transport.0.volumes_full.load(Ordering::Relaxed)
    }

    /// See [`Status::protocol_version`](crate::Status::protocol_version).
    pub fn protocol_version(&self) -> u8 {
        self.transport.0.protocol_version.load(Ordering::Relaxed)
    }

    /// Queues a session's message for the member, which processes it by the next [`LocalTransport::ring`] at the latest.
    pub fn send(&mut self, message: LocalMessage) {
        let LocalTransport(shared) = &self.transport;
        let before = shared.sent.fetch_add(1, Ordering::Relaxed);
        self.consecutive = if before == self.last_sequence { self.consecutive + 1 } else { 0 };
        self.last_sequence = before + 1;
        let mut pending = shared.queue.pending();
        if pending.message_bytes <= BYTES_MAX {
            pending.message_bytes += message.bytes();
            pending.messages.push((self.slot, message));
        }
        let is_full_batch = pending.messages.len().is_multiple_of(FULL_BATCH);
        drop(pending);
        if is_full_batch {
            shared.queue.doorbell.ring();
        }
    }

    /// If this is the only active client, calls [`LocalTransport::ring`] and returns the response if it is ready.
    pub fn try_receive_inline(&mut self) -> Option<Vec<u8>> {
        if self.consecutive < SOLE_CLIENT_THRESHOLD || !self.replies.is_empty() {
            return None;
        }
        self.transport.ring();
        let mut replies = lock(&self.transport.0.replies);
        let is_alone = replies.len() == 1;
        replies.pop_if(|(slot, _)| is_alone && *slot == self.slot).map(|(_, reply)| reply)
    }

    /// How long this client may busy-poll for its next request, if it is the only active one.
    pub fn busy_poll_time(&self) -> Option<Duration> {
        let is_alone = self.consecutive >= SOLE_CLIENT_THRESHOLD
            && self.transport.0.sent.load(Ordering::Relaxed) == self.last_sequence;
        Some(self.transport.busy_poll_time()).filter(|time| is_alone && !time.is_zero())
    }

    /// Receives the payload of the next response, which may be meant for the slot's previous client.
    pub async fn receive(&mut self) -> Vec<u8> {
        match self.replies.recv().await {
            Some(reply) => reply,
            None => std::future::pending().await,
        }
    }
}

impl Drop for LocalClient {
    fn drop(&mut self) {
        let mut slots = lock(&self.transport.0.slots);
        slots.senders[self.slot] = None;
        slots.free.push(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::NODE;
    use crate::node::driver::local::{Local, address_of};

    fn take(local: &mut Local) -> Vec<(std::net::SocketAddr, Vec<u8>)> {
        let command = |message| match message {
            LocalMessage::Request { command, .. } => command.to_vec(),
            other => panic!("{other:?}"),
        };
        local.consumer.take().1.map(|(slot, message)| (address_of(slot), command(message))).collect()
    }

    fn request(command: &[u8]) -> LocalMessage {
        let command = command.to_vec().into();
        LocalMessage::Request { client: 1, request: 1, attempt: 1, command, conditions: None }
    }

    #[test]
    fn responses_reach_their_clients() {
        let mut local = Local::new(1).unwrap();
        let transport = local.transport.clone();
        let mut slots = [(); 3].map(|()| transport.connect());
        for (slot, client) in slots.iter_mut().enumerate() {
            client.send(request(&[slot as u8]));
        }
        assert!(!local.consumer.park());
        local.consumer.unpark();
        let requests = take(&mut local);
        assert_eq!(requests.len(), 3);
        assert!(requests.iter().all(|(from, _)| from.port() == 0 && *from != NODE));
        for (from, packet) in requests.iter().rev() {
            local.reply(*from, [&[packet[0] + 10][..]].into_iter());
            local.flush();
        }
        assert!(local.consumer.park());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let received = runtime.block_on(async {
            let dispatcher = tokio::spawn(transport.dispatch_responses(tokio::task::yield_now));
            let mut received = Vec::new();
            for client in &mut slots {
                received.push(client.receive().await);
            }
            dispatcher.abort();
            received
        });
        assert_eq!(received, [[10], [11], [12]]);
    }

    #[test]
    fn only_a_lone_client_is_served_inline() {
        let local = Local::new(1).unwrap();
        let (transport, local) = (local.transport.clone(), Mutex::new(local));
        transport.set_inline_runner(move || {
            let mut local = lock(&local);
            let requests = take(&mut local);
            requests.iter().for_each(|(from, packet)| local.reply(*from, [&packet[..]].into_iter()));
            local.flush();
            true
        });
        let [mut first, mut second] = [transport.connect(), transport.connect()];
        let ping = |client: &mut LocalClient| {
            transport.0.queue.pending().messages.clear();
            client.send(request(b"ping"));
            client.try_receive_inline()
        };
        assert!((1..SOLE_CLIENT_THRESHOLD).all(|_| ping(&mut first).is_none()));
        assert_eq!(ping(&mut first).unwrap(), b"ping");
        lock(&transport.0.replies).push((second.slot, b"late".into()));
        assert_eq!(
            (ping(&mut first), lock(&transport.0.replies).len()),
            (None, 2),
            "both are left for the dispatcher"
        );
        lock(&transport.0.replies).clear();
        assert_eq!([ping(&mut second), ping(&mut first)], [None, None]);
    }

    /// A late reply is dropped, or reaches the slot's next client, whose session ignores it.
    #[test]
    fn slots_are_reused() {
        let mut local = Local::new(1).unwrap();
        let transport = local.transport.clone();
        let [first, second] = [transport.connect(), transport.connect()];
        let slot = first.slot;
        drop(first);
        local.reply(address_of(slot), [&b"late"[..]].into_iter());
        local.flush();
        assert_eq!(transport.connect().slot, slot);
        assert_ne!(second.slot, slot);
        assert_eq!(lock(&transport.0.slots).senders.len(), 2);
    }

    #[test]
    fn queue_is_bounded() {
        let local = Local::new(1).unwrap();
        let mut client = local.transport.connect();
        let request = request(&[0; 1 << 20]);
        (0..100).for_each(|_| client.send(request.clone()));
        let queued =
            local.transport.0.queue.pending().messages.iter().map(|(_, message)| message.bytes()).sum();
        assert!((BYTES_MAX..BYTES_MAX + (2 << 20)).contains(&queued), "{queued}");
    }
}
