//! The baseline node without offloads: a `RawNode` whose messages all travel over UDP or TCP sockets. Its
//! methods match those of `electrode_raft::Node`.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use electrode::config::EndpointConfig;
use electrode::transport::{Config, Incoming, Transport};
use electrode::{Endpoint, WakePolicy};
use protobuf::Message as _;
use raft::RawNode;
use raft::eraftpb::Message;

use super::storage::Log;
use super::tcp::Mesh;
use crate::node::{Result, member_of, send_in_order};

pub struct SocketNode {
    raw: RawNode<Log>,
    transport: Transport,
    tcp: Option<Mesh>,
    buffer: Vec<u8>,
}

impl SocketNode {
    pub fn open(raw: RawNode<Log>, endpoint: EndpointConfig, dir: &Path, uses_tcp: bool) -> Result<Self> {
        let tcp = uses_tcp.then(|| Mesh::connect(&endpoint.members, endpoint.me)).transpose()?;
        let mut transport = Transport::open(Config::new(endpoint, dir))?;
        tcp.iter().flat_map(Mesh::descriptors).try_for_each(|fd| transport.wake_on(fd))?;
        Ok(Self { raw, transport, tcp, buffer: Vec::new() })
    }

    pub fn send(&mut self, messages: Vec<Message>) {
        for message in &messages {
            let to = member_of(message.to).expect("node IDs map to replica IDs");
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
        self.transport
            .wait(if self.raw.has_ready() { Duration::ZERO } else { timeout }, WakePolicy::Eager)?;
        self.transport.poll(on_client)?;
        let mut step =
            |bytes| drop(Message::parse_from_carllerche_bytes(&bytes).map(|message| self.raw.step(message)));
        while let Some(incoming) = self.transport.next_incoming() {
            if let Incoming::Message(_, bytes) = incoming {
                step(bytes.into());
            }
        }
        self.tcp.iter_mut().for_each(|tcp| tcp.receive(&mut step));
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
