//! A synchronous client: one session over one socket, for the command line and for tests.

use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

pub use electrode_replica::client::socket::open_socket;
use electrode_replica::client::socket::{ignore_transient, receive};

use crate::session::{CommandTooLong, Group, RequestError, Session, Step};
use crate::{Command, CommandError, Outcome};
use electrode_replica::node::process::NodeStatus;
use electrode_replica::node::status_client::StatusClient;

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
        let result = self.request(&command.encoded()?)?;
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
            let Some(length) = receive(&self.socket, &mut *self.buffer, wait_until)? else { continue };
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
        self.session
            .packets()
            .try_for_each(|packet| ignore_transient(self.socket.send_to(packet, target)).map(drop))
    }

    /// Asks every replica how it is; `None` for those that do not answer within `timeout`.
    pub fn statuses(&mut self, timeout: Duration) -> io::Result<Vec<Option<NodeStatus>>> {
        self.status_client()?.statuses(timeout)
    }

    /// A status client on the same socket, and so in the same network namespace.
    #[doc(hidden)]
    pub fn status_client(&mut self) -> io::Result<StatusClient> {
        Ok(StatusClient::over(self.socket.try_clone()?, self.group.clone()))
    }
}
