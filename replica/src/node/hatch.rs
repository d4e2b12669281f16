//! Clients in the process of a member: their packets get to it, and its replies to them, without a network.
//!
//! To a session this is a way like a socket: what it does not hold is lost, and the session's timer sends again, maybe to somebody
//! else.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use electrode::abi::HEADER_BYTES;
use electrode::clock::gave_way;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::client::bell::{Bell, Listener};
use crate::client::packets::Packets;

/// What may wait for the member: a thousand clients' longest windows.
const BYTES_MAX: usize = 64 << 20;
/// So many requests are a round of their own, whoever else may come.
const MANY: usize = 64;
/// Requests that are so few that somebody may look out for their replies.
const FEW: usize = 2;
/// Looks for a request before the CPU is offered to others again, which takes as long as a look.
const LOOKS_AT_ONCE: usize = 8;
/// A client whose last so many datagrams were the only ones waits for no company.
const ALONE_AFTER: usize = 8;

fn lock<T>(held: &Mutex<T>) -> MutexGuard<'_, T> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The clients' side.
#[derive(Clone, Debug)]
pub struct Hatch(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    requests: Mutex<Packets>,
    replies: Mutex<Packets>,
    /// Wakes the member.
    bell: Bell,
    /// Wakes [`Hatch::hand_out`].
    replied: Notify,
    /// How long somebody looks out for replies before he sleeps.
    look_ns: AtomicU64,
    places: Mutex<Places>,
    turn: OnceLock<Turn>,
    was_rung: AtomicBool,
    /// Datagrams of all clients so far.
    sent: AtomicUsize,
}

/// Does the member's work on the calling thread, if it can; whether nothing is left for the member's own.
struct Turn(Box<dyn Fn() -> bool + Send + Sync>);

impl std::fmt::Debug for Turn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Turn")
    }
}

#[derive(Debug, Default)]
struct Places {
    taken: Vec<Option<UnboundedSender<Vec<u8>>>>,
    free: Vec<usize>,
}

impl Hatch {
    /// A place for one client.
    pub fn place(&self) -> Place {
        let (sender, replies) = unbounded_channel();
        let mut places = lock(&self.0.places);
        let number = places.free.pop().unwrap_or(places.taken.len());
        if number == places.taken.len() {
            places.taken.push(None);
        }
        places.taken[number] = Some(sender);
        Place { hatch: self.clone(), number, replies, last: 0, in_a_row: 0 }
    }

    /// From now on whoever rings tries this first.
    pub(super) fn lend(&self, turn: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.turn.get_or_init(|| Turn(Box::new(turn)));
    }

    /// Whether anybody rang since this was asked last.
    pub(super) fn was_rung(&self) -> bool {
        self.0.was_rung.swap(false, Ordering::Relaxed)
    }

    /// Has the member take what was sent to it: on this thread if [it may](super::driver::Driver::run_shared), else by waking it.
    /// To be done whenever its clients can only wait, and not sooner: so they share its
    /// rounds. With tokio that is where a runtime of one thread parks. If only a few wait, this looks out for their replies for a moment,
    /// which come sooner than a sleeper wakes.
    pub fn ring(&self) {
        let sent = lock(&self.0.requests).count();
        if sent == 0 {
            return;
        }
        self.0.was_rung.store(true, Ordering::Relaxed);
        if self.0.turn.get().is_some_and(|Turn(take)| take()) {
            return;
        }
        self.0.bell.ring();
        let time = self.look_time();
        if sent <= FEW && !time.is_zero() {
            let since = Instant::now();
            while lock(&self.0.replies).is_empty() && since.elapsed() < time && !gave_way() {}
        }
    }

    /// Hands replies to those whose they are, for ever. Somebody has to run it: one wakes the others for less than the member would.
    /// `give_way` lets the runtime look at its sockets and run what is ready, as tokio's `yield_now` does.
    pub async fn hand_out<F: Future>(self, give_way: fn() -> F) {
        let mut replies = Packets::default();
        loop {
            self.0.replied.notified().await;
            std::mem::swap(&mut *lock(&self.0.replies), &mut replies);
            {
                let places = lock(&self.0.places);
                for (number, reply) in replies.iter() {
                    if let Some(Some(place)) = places.taken.get(number) {
                        // Whoever is gone needs no reply.
                        let _ = place.send(reply.to_vec());
                    }
                }
            }
            // None: who is alone has taken his own.
            let are_few = replies.count() <= FEW;
            replies.clear();
            if are_few {
                self.look_for_more(give_way).await;
            }
        }
    }

    /// Keeps the runtime awake for the next request of a quiet dialogue: the reply has to get to its client, and that request here.
    async fn look_for_more<F: Future>(&self, give_way: fn() -> F) {
        if !lock(&self.0.requests).is_empty() {
            give_way().await;
            return self.ring();
        }
        let (sent, time) = (self.0.sent.load(Ordering::Relaxed), 2 * self.look_time());
        let mut since = None;
        while !time.is_zero() {
            for _ in 0..LOOKS_AT_ONCE {
                give_way().await;
                if self.0.sent.load(Ordering::Relaxed) != sent || !lock(&self.0.replies).is_empty() {
                    return self.ring();
                }
            }
            if since.get_or_insert_with(Instant::now).elapsed() >= time || gave_way() {
                return;
            }
        }
    }

    fn look_time(&self) -> Duration {
        Duration::from_nanos(self.0.look_ns.load(Ordering::Relaxed))
    }
}

/// Where a client sends from.
#[derive(Debug)]
pub struct Place {
    hatch: Hatch,
    number: usize,
    replies: UnboundedReceiver<Vec<u8>>,
    /// Which of all datagrams was its last one, and how many before that were its own.
    last: usize,
    in_a_row: usize,
}

impl Place {
    /// Sends a datagram of a session to the member, which takes it at the next [`Hatch::ring`], if not before.
    pub fn send(&mut self, datagram: &[u8]) {
        let Hatch(shared) = &self.hatch;
        let before = shared.sent.fetch_add(1, Ordering::Relaxed);
        self.in_a_row = if before == self.last { self.in_a_row + 1 } else { 0 };
        self.last = before + 1;
        let mut requests = lock(&shared.requests);
        if requests.bytes() <= BYTES_MAX {
            requests.push(self.number, &datagram[HEADER_BYTES..]);
        }
        let are_many = requests.count().is_multiple_of(MANY);
        drop(requests);
        if are_many {
            shared.bell.ring();
        }
    }

    /// For a client that has had the member to itself for a while: rings, and gives the reply if it is there then.
    pub fn receive_at_once(&mut self) -> Option<Vec<u8>> {
        if self.in_a_row < ALONE_AFTER || !self.replies.is_empty() {
            return None;
        }
        self.hatch.ring();
        let mut replies = lock(&self.hatch.0.replies);
        let own = replies.iter().next().filter(|(number, _)| *number == self.number && replies.count() == 1);
        let reply = own?.1.to_vec();
        replies.clear();
        Some(reply)
    }

    /// How long such a client may look out for more to ask, unless somebody else has asked since.
    pub fn look_time(&self) -> Option<Duration> {
        let is_alone = self.in_a_row >= ALONE_AFTER && self.hatch.0.sent.load(Ordering::Relaxed) == self.last;
        Some(self.hatch.look_time()).filter(|time| is_alone && !time.is_zero())
    }

    /// The payload of the next reply. One may still come that was for whoever had this place before.
    pub async fn receive(&mut self) -> Vec<u8> {
        match self.replies.recv().await {
            Some(reply) => reply,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = lock(&self.hatch.0.places);
        places.taken[self.number] = None;
        places.free.push(self.number);
    }
}

/// The member's side.
#[derive(Debug)]
pub(super) struct Inside {
    hatch: Hatch,
    listener: Listener,
    taken: Packets,
    replies: Packets,
}

/// Where a client in this process seems to be: nothing arrives from port 0 of anywhere.
fn address_of(place: usize) -> SocketAddr {
    let number = u32::try_from(place + 1).expect("fewer than there is memory for");
    SocketAddr::new(IpAddr::V4(Ipv4Addr::from_bits(number)), 0)
}

impl Inside {
    pub fn open() -> io::Result<Self> {
        let shared = Shared {
            requests: Mutex::default(),
            replies: Mutex::default(),
            bell: Bell::new()?,
            replied: Notify::new(),
            look_ns: AtomicU64::new(0),
            places: Mutex::default(),
            turn: OnceLock::new(),
            was_rung: AtomicBool::new(false),
            sent: AtomicUsize::new(0),
        };
        let (taken, replies) = (Packets::default(), Packets::default());
        Ok(Self { hatch: Hatch(Arc::new(shared)), listener: Listener::default(), taken, replies })
    }

    pub fn hatch(&self) -> &Hatch {
        &self.hatch
    }

    /// Clients with little to do look out for replies for so long before they sleep.
    pub fn look_for(&self, time: Duration) {
        let ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.hatch.0.look_ns.store(ns, Ordering::Relaxed);
    }

    /// Readable when somebody rings.
    pub fn bell(&self) -> &Bell {
        &self.hatch.0.bell
    }

    /// Gives `take` the packets that are there, and where each comes from. How many.
    pub fn take(&mut self, mut take: impl FnMut(SocketAddr, &[u8])) -> usize {
        std::mem::swap(&mut *lock(&self.hatch.0.requests), &mut self.taken);
        self.taken.iter().for_each(|(place, packet)| take(address_of(place), packet));
        let count = self.taken.count();
        self.taken.clear();
        count
    }

    /// A reply to whoever is in this process, there.
    pub fn reply(&mut self, to: SocketAddr, bytes: &[u8]) {
        if let IpAddr::V4(address) = to.ip()
            && let Some(place) = address.to_bits().checked_sub(1)
        {
            self.replies.push(place as usize, bytes);
        }
    }

    /// Tells the clients of their replies.
    pub fn tell(&mut self) {
        if self.replies.is_empty() {
            return;
        }
        {
            let mut replies = lock(&self.hatch.0.replies);
            if replies.is_empty() {
                std::mem::swap(&mut *replies, &mut self.replies);
            } else {
                self.replies.iter().for_each(|(place, reply)| replies.push(place, reply));
            }
        }
        self.replies.clear();
        self.hatch.0.replied.notify_one();
    }

    /// From now on clients wake the thread. Whether something has come before: then it must not sleep.
    pub fn lie_down(&mut self) -> bool {
        self.listener.arm(&self.hatch.0.bell);
        !lock(&self.hatch.0.requests).is_empty()
    }

    /// The thread is awake again.
    pub fn get_up(&mut self) {
        self.listener.disarm(&self.hatch.0.bell);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn datagram(payload: &[u8]) -> Vec<u8> {
        [&[0; HEADER_BYTES], payload].concat()
    }

    #[test]
    fn everybody_gets_what_is_theirs() {
        let mut inside = Inside::open().unwrap();
        let hatch = inside.hatch().clone();
        let mut places = [(); 3].map(|()| hatch.place());
        for (number, place) in places.iter_mut().enumerate() {
            place.send(&datagram(&[number as u8]));
        }
        assert!(inside.lie_down());
        inside.get_up();
        let mut asked = Vec::new();
        assert_eq!(inside.take(|from, packet| asked.push((from, packet.to_vec()))), 3);
        assert!(asked.iter().all(|(from, _)| from.port() == 0 && *from != super::super::reception::HERE));
        for (from, packet) in asked.iter().rev() {
            inside.reply(*from, &[packet[0] + 10]);
            inside.tell();
        }
        assert!(!inside.lie_down());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let got = runtime.block_on(async {
            let porter = tokio::spawn(hatch.hand_out(tokio::task::yield_now));
            let mut got = Vec::new();
            for place in &mut places {
                got.push(place.receive().await);
            }
            porter.abort();
            got
        });
        assert_eq!(got, [[10], [11], [12]]);
    }

    #[test]
    fn who_is_alone_is_answered_at_once_until_company_comes() {
        let inside = Inside::open().unwrap();
        let (hatch, inside) = (inside.hatch().clone(), Mutex::new(inside));
        hatch.lend(move || {
            let (mut inside, mut asked) = (lock(&inside), Vec::new());
            inside.take(|from, packet| asked.push((from, packet.to_vec())));
            asked.iter().for_each(|(from, packet)| inside.reply(*from, packet));
            inside.tell();
            true
        });
        let [mut one, mut other] = [hatch.place(), hatch.place()];
        let ask = |place: &mut Place| {
            lock(&hatch.0.requests).clear();
            place.send(&datagram(b"ping"));
            place.receive_at_once()
        };
        assert!((1..ALONE_AFTER).all(|_| ask(&mut one).is_none()));
        assert_eq!(ask(&mut one).unwrap(), b"ping");
        lock(&hatch.0.replies).push(other.number, b"late");
        assert_eq!((ask(&mut one), lock(&hatch.0.replies).count()), (None, 2), "both are handed out");
        lock(&hatch.0.replies).clear();
        assert_eq!([ask(&mut other), ask(&mut one)], [None, None]);
    }

    /// Late replies to whoever is gone go to nobody, or to who has the place now, whose session does not know them.
    #[test]
    fn places_are_used_again() {
        let mut inside = Inside::open().unwrap();
        let hatch = inside.hatch().clone();
        let [first, second] = [hatch.place(), hatch.place()];
        let number = first.number;
        drop(first);
        inside.reply(address_of(number), b"late");
        inside.tell();
        assert_eq!(hatch.place().number, number);
        assert_ne!(second.number, number);
        assert_eq!(lock(&hatch.0.places).taken.len(), 2);
    }

    #[test]
    fn a_member_that_takes_nothing_is_not_drowned() {
        let inside = Inside::open().unwrap();
        let mut place = inside.hatch().place();
        let datagram = datagram(&[0; 1 << 20]);
        (0..100).for_each(|_| place.send(&datagram));
        let waits = lock(&inside.hatch.0.requests).bytes();
        assert!((BYTES_MAX..BYTES_MAX + (2 << 20)).contains(&waits), "{waits}");
    }
}
