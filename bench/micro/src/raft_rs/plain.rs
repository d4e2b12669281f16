//! The baseline node without offloads: a `RawNode` whose messages all travel over UDP or TCP sockets. Its
//! methods match those of `electrode_raft::Node`.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use electrode::config::EndpointConfig;
use electrode::transport::{Config, Incoming, Transport};
use electrode::{Endpoint, WakePolicy};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};
use rustix::event::{EventfdFlags, eventfd};

use super::busy_poll::BusyPoll;
use super::storage::Log;
use super::tcp::Mesh;
use crate::node::{Result, member_of, send_in_order};

pub struct SocketNode {
    raw: RawNode<Log>,
    transport: Transport,
    tcp: Option<Mesh>,
    buffer: Vec<u8>,
    busy_poll: BusyPoll,
    doorbell: Arc<Doorbell>,
}

/// An eventfd through which the log's thread wakes the node.
struct Doorbell {
    fd: OwnedFd,
    is_rung: AtomicBool,
}

impl Wake for Doorbell {
    fn wake(self: Arc<Self>) {
        if !self.is_rung.swap(true, Ordering::AcqRel) {
            rustix::io::write(&self.fd, &1_u64.to_ne_bytes()).expect("the counter does not overflow");
        }
    }
}

impl Doorbell {
    fn clear(&self) {
        if self.is_rung.load(Ordering::Acquire) && rustix::io::read(&self.fd, &mut [0; 8]).is_ok() {
            self.is_rung.swap(false, Ordering::AcqRel);
        }
    }
}

impl SocketNode {
    pub fn open(raw: RawNode<Log>, endpoint: EndpointConfig, dir: &Path, uses_tcp: bool) -> Result<Self> {
        let tcp = uses_tcp.then(|| Mesh::connect(&endpoint.members, endpoint.me)).transpose()?;
        let mut transport = Transport::open(Config::new(endpoint, dir))?;
        tcp.iter().flat_map(Mesh::descriptors).try_for_each(|fd| transport.wake_on(fd))?;
        let fd = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        transport.wake_on(fd.as_fd())?;
        let doorbell = Arc::new(Doorbell { fd, is_rung: AtomicBool::new(false) });
        Ok(Self { raw, transport, tcp, buffer: Vec::new(), busy_poll: BusyPoll::default(), doorbell })
    }

    pub fn waker(&self) -> Waker {
        Arc::clone(&self.doorbell).into()
    }

    pub fn send(&mut self, messages: Vec<Message>) {
        for message in &messages {
            let to = member_of(message.to).expect("node IDs map to replica IDs");
            if self.tcp.is_some() && message.msg_type == MessageType::MsgHeartbeat {
                // As in the adapter, the leader polls for the responses.
                self.busy_poll.on_events(1);
            }
            self.buffer.clear();
            message.write_to_vec(&mut self.buffer).expect("a message has no required fields");
            match &mut self.tcp {
                Some(tcp) => tcp.queue(to, &self.buffer),
                None => send_in_order(&mut self.transport, to, &self.buffer),
            }
        }
        match &mut self.tcp {
            _ if messages.is_empty() => {}
            Some(tcp) => tcp.flush(),
            None => self.transport.flush().expect("the socket works"),
        }
    }

    pub fn wait_with_clients(
        &mut self,
        timeout: Duration,
        on_client: &mut dyn FnMut(SocketAddr, &[u8]),
    ) -> electrode_raft::Result<()> {
        let is_busy = self.raw.has_ready() || self.busy_poll.continues();
        self.transport.wait(if is_busy { Duration::ZERO } else { timeout }, WakePolicy::Eager)?;
        self.doorbell.clear();
        self.transport.poll(on_client)?;
        let mut messages = 0;
        let mut step = |bytes| {
            messages += 1;
            drop(Message::parse_from_carllerche_bytes(&bytes).map(|message| self.raw.step(message)));
        };
        while let Some(incoming) = self.transport.next_incoming() {
            if let Incoming::Message(_, bytes) = incoming {
                step(bytes.into());
            }
        }
        self.tcp.iter_mut().for_each(|tcp| tcp.receive(&mut step));
        // The transport polls by itself after a datagram.
        if self.tcp.is_some() && self.raw.raft.state == StateRole::Leader {
            self.busy_poll.on_events(messages);
        }
        Ok(())
    }

    pub fn send_to_client(&mut self, to: SocketAddr, payload: &[u8]) -> electrode::Result<()> {
        self.transport.send_to_client(to, payload)
    }

    pub fn endpoint(&self) -> &Endpoint {
        self.transport.endpoint()
    }
}

impl Deref for SocketNode {
    type Target = RawNode<Log>;

    fn deref(&self) -> &RawNode<Log> {
        &self.raw
    }
}

impl DerefMut for SocketNode {
    fn deref_mut(&mut self) -> &mut RawNode<Log> {
        &mut self.raw
    }
}
