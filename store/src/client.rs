//! A blocking client with one session.

use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode_replica::internal::client::SocketSet;
pub use electrode_replica::internal::client::open_socket;

use crate::session::{CommandTooLong, Group, RequestError, Session, Step};
use crate::{Command, CommandError, Outcome};
use electrode_replica::internal::client::{NodeStatus, StatusClient};

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The group rejected the request or did not respond.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The command exceeds the group's size limit.
    #[error(transparent)]
    TooLong(#[from] CommandTooLong),
    /// The command cannot be encoded, or its result cannot be decoded.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The result's type does not match the command.
    #[error("unexpected response to this request: {0}")]
    Unexpected(String),
    /// The socket failed.
    #[error("socket: {0}")]
    Socket(#[from] io::Error),
}

/// A client with one session.
#[derive(Debug)]
pub struct Client {
    sockets: SocketSet,
    group: Group,
    session: Session,
    buffer: Box<[u8; 2048]>,
}

impl Client {
    /// Opens a socket in the calling thread's network namespace.
    pub fn open(group: Group) -> io::Result<Self> {
        Ok(Self::over(open_socket(&group)?, group))
    }

    /// Creates a client on `socket`, which nothing else may read from. If its send buffer fills up, the client
    /// opens further sockets on the same IP address.
    pub fn over(socket: UdpSocket, group: Group) -> Self {
        Self {
            sockets: SocketSet::new(socket),
            group,
            session: Session::new(0).with_discovery(),
            buffer: Box::new([0; 2048]),
        }
    }

    /// Returns the client's group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Returns the member that gets the next request. After a successful write, that is the leader that responded.
    pub fn target(&self) -> usize {
        self.session.target()
    }

    /// Returns the value of a key.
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

    /// Deletes a key, and returns whether it existed.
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
        let result = self.request(&command.encoded()?)?;
        let outcome = Outcome::parse(&result)?;
        read(outcome).ok_or_else(|| ClientError::Unexpected(format!("{outcome:?}")))
    }

    /// Executes an encoded command at most once and returns its result.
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
            let Some(length) = self.sockets.receive(&mut *self.buffer, wait_until)? else { continue };
            let Some(packet) = self.group.parse(self.group.decrypt(&mut self.buffer[..length])) else {
                continue;
            };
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
        self.session.packets().try_for_each(|packet| self.sockets.send(packet, target))
    }

    /// Returns each replica's status, or `None` if it does not respond within `timeout`.
    pub fn statuses(&mut self, timeout: Duration) -> io::Result<Vec<Option<NodeStatus>>> {
        self.status_client()?.statuses(timeout)
    }

    /// Returns a status client that shares this client's socket, and therefore its network namespace.
    #[doc(hidden)]
    pub fn status_client(&mut self) -> io::Result<StatusClient> {
        Ok(StatusClient::over(self.sockets.shared().try_clone()?, self.group.clone()))
    }
}
