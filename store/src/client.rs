//! A synchronous client: one session over one socket, for the command line and for tests.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

#[doc(hidden)]
pub use electrode_replica::client::is_passing;

use crate::session::{CommandTooLong, Group, RequestError, Session, Step, random_id};
use crate::{Command, CommandError, Outcome};
use electrode_replica::node::process::NodeStatus;
use electrode_replica::wire::message::Packet;

/// Pause between two status requests to a replica that does not answer.
const STATUS_RETRY: Duration = Duration::from_millis(20);
/// How long a status without counters is not enough.
const COUNTERS_PATIENCE: Duration = Duration::from_millis(200);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The group turned it down, or nobody answered.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// It does not fit.
    #[error(transparent)]
    TooLong(#[from] CommandTooLong),
    /// It cannot be written as a command, or the result cannot be read.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// An answer of a kind that does not belong to the command.
    #[error("unexpected response to this request: {0}")]
    Unexpected(String),
    /// The socket failed.
    #[error("socket: {0}")]
    Socket(#[from] io::Error),
}

/// A client with one session.
#[derive(Debug)]
pub struct Client {
    socket: UdpSocket,
    group: Group,
    session: Session,
    buffer: Box<[u8; 2048]>,
}

/// A socket of the members' family, from which all of them can be reached.
pub fn open_socket(group: &Group) -> io::Result<UdpSocket> {
    let any: SocketAddr = match group.members().first() {
        Some(address) if address.is_ipv6() => (Ipv6Addr::UNSPECIFIED, 0).into(),
        _ => (Ipv4Addr::UNSPECIFIED, 0).into(),
    };
    // An IPv6 address may not be there yet.
    group.from().map_or_else(
        || UdpSocket::bind(any),
        |own| UdpSocket::bind((own, 0)).or_else(|_| UdpSocket::bind(any)),
    )
}

impl Client {
    /// A client on a socket of its own, in the network namespace of the calling thread.
    pub fn open(group: Group) -> io::Result<Self> {
        Ok(Self::over(open_socket(&group)?, group))
    }

    /// A client on a socket that reaches the group and is used by nobody else.
    pub fn over(socket: UdpSocket, group: Group) -> Self {
        Self { socket, group, session: Session::new(0).with_discovery(), buffer: Box::new([0; 2048]) }
    }

    /// The group that it asks.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// The value of a key.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.execute(&Command::Get { key }, |outcome| match outcome {
            Outcome::Value(value) => Some(Some(value.to_vec())),
            Outcome::Absent => Some(None),
            _ => None,
        })
    }

    /// Sets a key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), ClientError> {
        self.execute(&Command::Set { key, value }, |outcome| (outcome == Outcome::Done).then_some(()))
    }

    /// Deletes a key; whether it was there.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, ClientError> {
        self.execute(&Command::Del { key }, |outcome| match outcome {
            Outcome::Done => Some(true),
            Outcome::Absent => Some(false),
            _ => None,
        })
    }

    fn execute<T>(
        &mut self,
        command: &Command<'_>,
        read: impl FnOnce(Outcome<'_>) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes)?;
        let result = self.request(&bytes)?;
        let outcome = Outcome::parse(&result)?;
        let text = format!("{outcome:?}");
        read(outcome).ok_or(ClientError::Unexpected(text))
    }

    /// Has a command executed once and returns its result.
    pub fn request(&mut self, command: &[u8]) -> Result<Vec<u8>, ClientError> {
        self.group.check(command)?;
        self.session.begin(&self.group, command, Instant::now());
        self.send_request()?;
        loop {
            let wait_until = match self.session.on_time(&self.group, Instant::now()) {
                Step::Send => {
                    self.send_request()?;
                    continue;
                }
                Step::Wait(until) => until,
                Step::Failed(error) => return Err(error.into()),
                Step::Done => unreachable!("only a reply completes a request"),
            };
            let Some(length) = self.receive(wait_until)? else { continue };
            let Some(packet) = self.group.parse(&self.buffer[..length]) else { continue };
            match self.session.on_packet(&self.group, &packet, Instant::now()) {
                Step::Done => return Ok(self.session.take_result(&packet)),
                Step::Failed(error) => return Err(error.into()),
                Step::Send => self.send_request()?,
                Step::Wait(_) => {}
            }
        }
    }

    fn send_request(&self) -> io::Result<()> {
        let target = self.group.members()[self.session.target()];
        self.session.packets().try_for_each(|packet| passing(self.socket.send_to(packet, target)))
    }

    /// A datagram, if one comes in time.
    fn receive(&mut self, until: Instant) -> io::Result<Option<usize>> {
        let wait = until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        self.socket.set_read_timeout(Some(wait))?;
        match self.socket.recv(&mut self.buffer[..]) {
            Ok(length) => Ok(Some(length)),
            Err(error) => passing(Err::<(), _>(error)).map(|()| None),
        }
    }

    /// Asks every replica how it is; `None` for those that do not answer within `timeout`.
    pub fn statuses(&mut self, timeout: Duration) -> io::Result<Vec<Option<NodeStatus>>> {
        self.statuses_with(timeout, random_id(), |_| false, |_, _| ())
    }

    /// Like [`Self::statuses`], with the caller's nonce. `inspect` sees the JSON of each status that is kept.
    /// Once the statuses are `sufficient`, the remaining members get only a short grace period.
    #[doc(hidden)]
    pub fn statuses_with(
        &mut self,
        timeout: Duration,
        nonce: u64,
        sufficient: impl Fn(&[Option<NodeStatus>]) -> bool,
        mut inspect: impl FnMut(&NodeStatus, &[u8]),
    ) -> io::Result<Vec<Option<NodeStatus>>> {
        let members = self.group.members().to_vec();
        // The nonce tells the replies of this round, and who each is from: addresses can be rewritten on the way.
        let base = nonce & !0xff;
        let mut found: Vec<Option<NodeStatus>> = vec![None; members.len()];
        let mut packet = Vec::new();
        let deadline = Instant::now() + timeout;
        let (mut send_at, mut times) = (Instant::now(), 0);
        // A long question that is late may still bring the counters that the answer to a short one leaves out.
        let patience = send_at + COUNTERS_PATIENCE;
        loop {
            let now = Instant::now();
            let is_missing = |status: &Option<NodeStatus>| {
                let is_all = |status: &NodeStatus| status.node.has_counters() || status.node.is_short;
                status.as_ref().is_none_or(|status| !is_all(status) && now < patience)
            };
            if now >= deadline || !found.iter().any(is_missing) || now >= patience && sufficient(&found) {
                break;
            }
            if now >= send_at {
                for (index, address) in members.iter().enumerate().filter(|(i, _)| is_missing(&found[*i])) {
                    let nonce = base | index as u64;
                    if times % 2 == 0 {
                        self.group.encode_status_request(nonce, &mut packet);
                    } else {
                        self.group.encode_short_status_request(nonce, &mut packet);
                    }
                    passing(self.socket.send_to(&packet, address))?;
                }
                (send_at, times) = (now + STATUS_RETRY, times + 1);
            }
            let Some(length) = self.receive(send_at.min(deadline))? else { continue };
            if let Some(Packet::StatusReply { nonce, json }) = self.group.parse(&self.buffer[..length])
                && nonce & !0xff == base
                && let Some(slot) = found.get_mut((nonce & 0xff) as usize)
            {
                let status: NodeStatus = serde_json::from_slice(json).map_err(|error| {
                    io::Error::new(io::ErrorKind::InvalidData, format!("status reply: {error}"))
                })?;
                // Another one may have moved to that address.
                let is_meant = u64::from(status.replica.id.0) == nonce & 0xff;
                if is_meant && (slot.is_none() || status.node.has_counters() || status.node.is_short) {
                    inspect(&status, json);
                    *slot = Some(status);
                }
            }
        }
        Ok(found)
    }
}

/// Whatever passes is no failure.
#[doc(hidden)]
pub fn passing<T>(result: io::Result<T>) -> io::Result<()> {
    match result {
        Err(error) if !is_passing(&error) => Err(error),
        _ => Ok(()),
    }
}
