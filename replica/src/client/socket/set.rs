//! Keeps an unreachable address from delaying a client's datagrams to other addresses.
//!
//! Linux charges the datagrams that wait for ARP to their socket, and by default one dead host can fill the whole
//! send buffer. So an address gets a dedicated socket as soon as a datagram for it finds the shared socket full.
//! Until then a client has one descriptor and one port, which matters to a server with a client per connection.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use electrode::MEMBERS_MAX;

use super::{Receive, Socket, Transmit, ignore_transient};
use crate::ambient;
use crate::util::lock;

/// A dedicated socket is closed after this time without a send. No response is expected on it by then.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for the old and the new address of every member.
const DEDICATED_MAX: usize = 2 * MEMBERS_MAX;

static FAILED_SENDS: AtomicU64 = AtomicU64::new(0);

/// Returns how many datagrams the clients in this process could not send. They treat those as lost, and retry.
pub fn failed_sends() -> u64 {
    FAILED_SENDS.load(Ordering::Relaxed)
}

#[derive(Debug)]
struct Dedicated<S> {
    to: SocketAddr,
    socket: S,
    used_at: Instant,
}

/// The sockets of one client. A response arrives on the socket that sent the request.
#[derive(Debug)]
pub struct SocketSet<S = UdpSocket> {
    shared: S,
    dedicated: Mutex<Vec<Dedicated<S>>>,
}

impl<S: Transmit> SocketSet<S> {
    /// Starts with one socket for all addresses.
    pub fn new(shared: S) -> Self {
        Self { shared, dedicated: Mutex::default() }
    }

    /// Returns the socket that was passed to [`Self::new`].
    pub fn shared(&self) -> &S {
        &self.shared
    }

    /// Sends a datagram without blocking. A [transient error](super::is_transient) is only counted.
    pub fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        // This is a member whose name has not resolved. The kernel would deliver the datagram to this host.
        if to.ip().is_unspecified() {
            return Ok(());
        }
        let sent = self.try_send(datagram, to);
        if sent.is_err() {
            FAILED_SENDS.fetch_add(1, Ordering::Relaxed);
        }
        ignore_transient(sent).map(drop)
    }

    fn try_send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut dedicated = lock(&self.dedicated);
        if !dedicated.is_empty() {
            let now = ambient::now();
            dedicated.retain(|entry| now < entry.used_at + IDLE_TIMEOUT);
            if let Some(entry) = dedicated.iter_mut().find(|entry| entry.to == to) {
                entry.used_at = now;
                return entry.socket.transmit(datagram, to);
            }
        }
        match self.shared.transmit(datagram, to) {
            Err(full) if full.kind() == io::ErrorKind::WouldBlock && dedicated.len() < DEDICATED_MAX => {
                let socket = self.shared.open_dedicated().map_err(|_| full)?;
                let sent = socket.transmit(datagram, to);
                dedicated.push(Dedicated { to, socket, used_at: ambient::now() });
                sent
            }
            sent => sent,
        }
    }

    /// Frees the descriptors of the dedicated sockets. Responses that are on their way to those are lost.
    pub fn close_dedicated(&mut self) {
        self.dedicated = Mutex::default();
    }

    /// Calls `act` on each socket until it returns a value.
    pub fn find_map<T>(&self, act: impl FnMut(&S) -> Option<T>) -> Option<T> {
        lock(&self.dedicated).iter().map(|entry| &entry.socket).chain([&self.shared]).find_map(act)
    }

    /// Calls `act` with all sockets.
    pub(crate) fn with_all<T>(&self, act: impl FnOnce(&[&S]) -> T) -> T {
        let dedicated = lock(&self.dedicated);
        if dedicated.is_empty() {
            return act(&[&self.shared]);
        }
        act(&dedicated.iter().map(|entry| &entry.socket).chain([&self.shared]).collect::<Vec<_>>())
    }

    /// Returns the length and the source of a datagram that has already arrived.
    pub(crate) fn try_receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>>
    where
        S: Receive,
    {
        self.find_map(|socket| ignore_transient(socket.try_receive(buffer)).transpose()).transpose()
    }
}

impl SocketSet {
    /// Receives a datagram and returns its length, or `None` if none arrives by `deadline`.
    pub fn receive(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<usize>> {
        Ok(self.receive_from(buffer, deadline)?.map(|(length, _)| length))
    }
}

impl<S: Transmit + Receive> Socket for SocketSet<S> {
    fn send_datagram(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.send(datagram, to)
    }

    fn receive_from(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, SocketAddr)>> {
        self.with_all(|sockets| S::wait(sockets, deadline))?;
        self.try_receive(buffer)
    }
}
