//! The client path (F14): requests arrive in a mapped ring, and one send emits a batch of replies.

mod admission;
#[cfg(test)]
mod simulation;

use std::net::SocketAddr;

use self::admission::Admissions;
use super::Endpoint;
use crate::backend::client_path::{CLIENTS, ClientPrograms, FRAME_BYTES_MAX, Frame, REPLY_SLOTS};
use crate::error::{Error, Result};
use crate::net::socket::Outbox;
use crate::net::{Interface, frame};
use crate::stats::ClientPathStats;

/// A trigger saves nothing for fewer replies.
const REPLIES_MIN: usize = 2;
/// The socket sends all replies for this long after a trigger has sent none.
const PAUSE_NS: u64 = 1_000_000_000;

pub(super) struct ClientPath {
    pub programs: Box<dyn ClientPrograms>,
    /// The time of the current poll or flush.
    pub now: u64,
    own: SocketAddr,
    admissions: Admissions,
    /// Whether the request that is being processed has come from the ring.
    pub is_reading_ring: bool,
    paused_until: u64,
    /// The positions in the outbox of the replies that this flush has staged.
    staged: Vec<usize>,
    stats: ClientPathStats,
}

/// # The client path
///
/// Most of a batching leader's packets are those of its clients. The client path takes them off the network stack.
impl Endpoint {
    /// Lets the short messages of admitted clients, and the replies to them, **bypass the host's firewall**.
    ///
    /// A client is admitted for a second when its authentic message has come through the stack, and your reply has left
    /// through it. The socket keeps everything else, such as frames above 568 bytes, and clients behind NAT on this
    /// host or on another interface. It also takes back a client that [retries](Self::report_client_retry), because a reply
    /// may have vanished. Messages can overtake each other when they take different paths.
    ///
    /// This call needs the capabilities and the network namespace of [`Endpoint::open`]. Afterwards, your own event loop
    /// must [arm](Self::arm) the endpoint before it sleeps, whatever the state of the gate.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] without the eBPF backend and tcx (Linux 6.6); [`Error::Kernel`] or [`Error::Io`] if the
    /// programs cannot be loaded or attached. The endpoint then continues with its socket.
    pub fn enable_client_path(&mut self) -> Result<()> {
        if self.client_path.is_none() {
            let programs =
                self.fast_path.open_client_path(self.local_addr())?.ok_or_else(|| Error::Unavailable {
                    reason: "the client path needs the eBPF backend with tcx".into(),
                    hint: "use backend ebpf on Linux 6.6 or later".into(),
                })?;
            self.wake_on(programs.bell())?;
            self.client_path = Some(Box::new(ClientPath::new(programs, self.local_addr())));
        }
        Ok(())
    }

    /// Reports that a client has retried a request, so that the socket sends its next replies.
    ///
    /// The endpoint itself recognises only an exact copy of one of a client's last four messages. Call this before you
    /// reply if your retries differ from the first attempt, or if a client has more requests in flight. It does nothing
    /// while the client path is off.
    pub fn report_client_retry(&mut self, client: SocketAddr) {
        self.client_path.iter_mut().for_each(|path| path.on_retry(client));
    }

    /// Returns the counters of the client path, or `None` if it is off.
    pub(super) fn client_path_stats(&self) -> Option<ClientPathStats> {
        self.client_path.as_ref().map(|path| path.stats)
    }
}

impl ClientPath {
    fn new(programs: Box<dyn ClientPrograms>, own: SocketAddr) -> Self {
        Self {
            admissions: Admissions::new(programs.seed()),
            programs,
            now: 0,
            own,
            is_reading_ring: false,
            paused_until: 0,
            staged: Vec::new(),
            stats: ClientPathStats::default(),
        }
    }

    /// Follows the programs if they have moved. Until that succeeds, the socket sends all replies.
    pub(crate) fn follow(&mut self, moved_to: Option<&Interface>) -> Result<()> {
        if moved_to.is_some() {
            (0..CLIENTS as usize).for_each(|index| self.programs.revoke(index));
        }
        self.programs.connect(moved_to)
    }

    /// Takes the next request from the ring. A damaged one is returned as empty.
    pub(crate) fn receive<'a>(&mut self, buffer: &'a mut Frame) -> Option<(SocketAddr, &'a [u8])> {
        let bytes = self.programs.receive(buffer)?;
        self.stats.requests += 1;
        Some(frame::parse(&buffer[..bytes], self.own).unwrap_or((self.own, &[])))
    }

    fn on_retry(&mut self, from: SocketAddr) {
        self.stats.fallbacks += u64::from(self.admissions.on_retry(&mut *self.programs, self.now, from));
    }

    /// Records an authentic request.
    pub(crate) fn on_request(&mut self, from: SocketAddr, request: &[u8], members: &[SocketAddr]) {
        if self.admissions.is_retry(from, request) {
            self.on_retry(from);
        }
        #[cfg(test)]
        if crate::auth::planted_bug::PlantedBug::AdmitFromRing.is_active() {
            self.is_reading_ring = false;
        }
        // A frame does not tell the scope of a link-local address.
        let has_scope = |address| matches!(address, SocketAddr::V6(address) if address.scope_id() != 0);
        if !(self.is_reading_ring || has_scope(from) || has_scope(self.own) || members.contains(&from)) {
            self.admissions.admit(&mut *self.programs, self.now, from);
        }
    }

    /// Sends the replies that may take the client path, and removes them from `outbox`.
    pub(crate) fn send(&mut self, outbox: &mut Outbox) {
        let (mut next, mut clients) = (0, [0; REPLY_SLOTS]);
        self.staged.clear();
        while next < outbox.len() && self.now >= self.paused_until {
            let before = self.staged.len();
            let count = self.stage(outbox, &mut next, &mut clients);
            let mut sent = 0;
            if count >= REPLIES_MIN {
                sent = self.programs.send(count);
                self.stats.triggers += 1;
                self.paused_until = if sent == 0 { self.now + PAUSE_NS } else { 0 };
            }
            clients[..sent].iter().for_each(|index| self.admissions.on_reply_sent(*index));
            self.staged.truncate(before + sent);
            if sent < REPLY_SLOTS {
                break;
            }
        }
        self.stats.replies += self.staged.len() as u64;
        outbox.remove(&self.staged);
    }

    /// Builds the frames for one trigger from position `next` on, and notes their clients. Returns their number.
    fn stage(&mut self, outbox: &Outbox, next: &mut usize, clients: &mut [usize; REPLY_SLOTS]) -> usize {
        let Some(own_mac) = self.programs.own_mac() else { return 0 };
        let mut count = 0;
        while *next < outbox.len() && count < REPLY_SLOTS {
            let (at, datagrams) = (*next, outbox.batch_len(*next));
            *next += datagrams;
            let (to, reply) = (outbox.address(at), outbox.datagram(at));
            let Some((index, hop)) = self.admissions.find(&*self.programs, self.now, to) else { continue };
            let bytes = frame::headers_bytes(to) + reply.len();
            if bytes > FRAME_BYTES_MAX || datagrams > 1 {
                // A GSO batch costs less than its clones. The client's later replies must not overtake this one.
                self.programs.revoke(index);
            } else if let Some(buffer) = self.programs.reply_buffer(count, bytes) {
                frame::write(buffer, [hop, own_mac], self.own, to, reply);
                self.staged.push(at);
                clients[count] = index;
                count += 1;
            }
        }
        count
    }
}
