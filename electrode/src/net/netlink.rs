//! A synchronous netlink client. The specific requests are in the modules that need them.

use std::io;
use std::marker::PhantomData;

use netlink_packet_core::{
    Emitable, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessage, NetlinkMessagePayload, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::{Socket, SocketAddr};

/// The maximum number of attempts at a dump. A concurrent change to the table invalidates an attempt.
const DUMPS_MAX: usize = 10;

/// A netlink socket in the namespace of the thread that opened it. `M` is the protocol's message type.
pub(crate) struct Netlink<M = RouteNetlinkMessage> {
    socket: Socket,
    sequence: u32,
    messages: PhantomData<fn() -> M>,
}

impl Netlink {
    /// Opens a socket for links, addresses, routes and neighbours.
    pub(crate) fn open() -> io::Result<Self> {
        Self::connect(libc::NETLINK_ROUTE)
    }
}

impl<M: NetlinkMessagePayload + NetlinkDeserializable + Clone> Netlink<M> {
    pub(crate) fn connect(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0, messages: PhantomData })
    }

    /// Opens a socket that also receives the notifications of these multicast groups.
    #[cfg(ebpf)]
    pub(crate) fn subscribe(protocol: i32, groups: &[u32]) -> io::Result<Self> {
        let mut netlink = Self::connect(protocol)?;
        for &group in groups {
            netlink.socket.add_membership(group)?;
        }
        netlink.sequence = 1;
        Ok(netlink)
    }

    /// Descriptor for poll.
    #[cfg(ebpf)]
    pub(crate) fn as_raw_fd(&self) -> std::os::fd::RawFd {
        std::os::fd::AsRawFd::as_raw_fd(&self.socket)
    }

    /// Sends a request and collects the responses. Repeats a dump if the table changed during it.
    pub(crate) fn request(&mut self, message: M, flags: u16) -> io::Result<Vec<M>> {
        for _ in 0..DUMPS_MAX {
            let responses = self.request_once(message.clone(), flags)?;
            if responses.is_consistent {
                return Ok(responses.messages);
            }
        }
        Err(io::Error::new(
            io::ErrorKind::Interrupted,
            "the kernel's table kept changing during the netlink dump",
        ))
    }

    /// Returns the entries of a table that `select` picks. Changes to other entries cause no failure: they can only
    /// make a dump skip an entry, so the dump is repeated only while it finds nothing.
    pub(crate) fn search<T>(&mut self, message: M, select: impl Fn(M) -> Option<T>) -> io::Result<Vec<T>> {
        for _ in 0..DUMPS_MAX {
            let responses = self.request_once(message.clone(), NLM_F_DUMP)?;
            let found: Vec<_> = responses.messages.into_iter().filter_map(&select).collect();
            if responses.is_consistent || !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    fn request_once(&mut self, message: M, flags: u16) -> io::Result<Responses<M>> {
        self.sequence += 1;
        let header = NetlinkHeader::new(NLM_F_REQUEST | flags, self.sequence, 0);
        let mut bytes = Vec::new();
        NetlinkMessage::new(header, message.into()).emit(&mut bytes).map_err(io::Error::other)?;
        self.socket.send(&bytes, 0)?;

        let is_dump = flags & NLM_F_DUMP == NLM_F_DUMP;
        let mut responses = Responses { messages: Vec::new(), is_consistent: true, is_dump };
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            for message in split(&datagram)? {
                if message.header.sequence_number == self.sequence && responses.push(message)? {
                    return Ok(responses);
                }
            }
        }
    }

    /// Receives notifications on a subscribed socket. `None` means that the queue overflowed and the caller
    /// must read the tables again. The queued notifications are then discarded, because they predate that
    /// read.
    #[cfg(ebpf)]
    pub(crate) fn receive_notifications(&mut self) -> io::Result<Option<Vec<M>>> {
        match self.socket.recv_from_full() {
            Ok((datagram, _)) => Ok(Some(
                split(&datagram)?
                    .into_iter()
                    .filter_map(|m| match m.payload {
                        NetlinkPayload::InnerMessage(inner) => Some(inner),
                        _ => None,
                    })
                    .collect(),
            )),
            Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => {
                self.discard_queued();
                Ok(None)
            }
            Err(e) => Err(e),
        }
    }

    /// Discards all queued notifications, ignoring further overflow errors.
    #[cfg(ebpf)]
    fn discard_queued(&mut self) {
        loop {
            match self.socket.recv(&mut [0], libc::MSG_DONTWAIT) {
                Err(e) if !matches!(e.raw_os_error(), Some(libc::ENOBUFS | libc::EINTR)) => return,
                _ => {}
            }
        }
    }
}

/// Collects the responses to one request.
struct Responses<M> {
    messages: Vec<M>,
    is_consistent: bool,
    is_dump: bool,
}

impl<M: NetlinkDeserializable> Responses<M> {
    /// Adds a message and returns whether it was the last.
    fn push(&mut self, message: NetlinkMessage<M>) -> io::Result<bool> {
        self.is_consistent &= message.header.flags & NLM_F_DUMP_INTR == 0;
        match message.payload {
            NetlinkPayload::Done(_) => Ok(true),
            NetlinkPayload::Error(e) if !e.is_ack() => Err(e.to_io()),
            NetlinkPayload::Error(_) => Ok(true),
            NetlinkPayload::InnerMessage(inner) => {
                self.messages.push(inner);
                Ok(!self.is_dump)
            }
            _ => Ok(false),
        }
    }
}

fn split<M: NetlinkDeserializable>(datagram: &[u8]) -> io::Result<Vec<NetlinkMessage<M>>> {
    let mut messages = Vec::new();
    let mut rest = datagram;
    while !rest.is_empty() {
        let message = NetlinkMessage::<M>::deserialize(rest)
            .or_else(|_| NetlinkMessage::deserialize(simplify(rest)))
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("netlink: {e}")))?;
        let bytes = (message.header.length as usize).next_multiple_of(4).min(rest.len());
        if bytes == 0 {
            break;
        }
        rest = &rest[bytes..];
        messages.push(message);
    }
    Ok(messages)
}

/// Returns a copy of the link or address at the start of `bytes` that the parser accepts. It rejects text that is not
/// UTF-8, although Linux allows that in an interface's names and alias.
fn simplify(bytes: &[u8]) -> Vec<u8> {
    const HEADER_BYTES: usize = size_of::<libc::nlmsghdr>();
    const UNKNOWN_ATTRIBUTE: u16 = 0x3fff;
    let number = |bytes: &[u8], at: usize| Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
    let length = bytes.first_chunk().map_or(0, |length| u32::from_ne_bytes(*length) as usize);
    let mut message = bytes[..length.min(bytes.len())].to_vec();
    // The number 3 stands for both a link's name and an address's label.
    let (mut at, texts): (_, &[u16]) = match number(&message, 4) {
        Some(libc::RTM_NEWLINK | libc::RTM_DELLINK) => {
            (HEADER_BYTES + 16, &[libc::IFLA_IFALIAS, libc::IFLA_PROP_LIST])
        }
        Some(libc::RTM_NEWADDR | libc::RTM_DELADDR) => (HEADER_BYTES + 8, &[]),
        _ => return message,
    };
    while let Some((length, kind)) = number(&message, at).zip(number(&message, at + 2)) {
        let Some(attribute) = message.get_mut(at..at + usize::from(length)).filter(|_| length >= 4) else {
            break;
        };
        if kind == libc::IFLA_IFNAME {
            attribute[4..].iter_mut().filter(|byte| !byte.is_ascii()).for_each(|byte| *byte = b'?');
        } else if texts.contains(&(kind & libc::NLA_TYPE_MASK as u16)) {
            attribute[2..4].copy_from_slice(&UNKNOWN_ATTRIBUTE.to_ne_bytes());
        }
        at += usize::from(length).next_multiple_of(4);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use netlink_packet_core::DoneMessage;
    use netlink_packet_route::neighbour::NeighbourMessage;

    /// The kernel may flag any message of the dump, not only the last.
    #[test]
    fn interrupted_dump_is_inconsistent() {
        for marked in [None, Some(0), Some(1), Some(2)] {
            let mut responses = Responses { messages: Vec::new(), is_consistent: true, is_dump: true };
            for i in 0..3 {
                let mut header = NetlinkHeader::default();
                header.flags = if marked == Some(i) { NLM_F_DUMP_INTR } else { 0 };
                let entry = RouteNetlinkMessage::NewNeighbour(NeighbourMessage::default());
                let payload = match i {
                    2 => NetlinkPayload::Done(DoneMessage::default()),
                    _ => NetlinkPayload::InnerMessage(entry),
                };
                assert_eq!(responses.push(NetlinkMessage::new(header, payload)).unwrap(), i == 2);
            }
            assert_eq!(
                (responses.messages.len(), responses.is_consistent),
                (2, marked.is_none()),
                "{marked:?}"
            );
        }
    }

    #[cfg(all(feature = "fabric", ebpf))]
    #[test]
    fn overflow_discards_queued_notifications() {
        const RTNLGRP_LINK: u32 = 1;
        let Ok(netns) = crate::fabric::NetNs::new() else {
            return electrode_testkit::skip("overflow_discards_queued_notifications", "it needs root");
        };
        let subscribe = || Netlink::<RouteNetlinkMessage>::subscribe(libc::NETLINK_ROUTE, &[RTNLGRP_LINK]);
        let mut events = netns.run(subscribe).unwrap().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let changes = (0..5000).map(|n| format!("link set lo mtu {}\n", 2000 + n % 2));
        std::fs::write(&file, changes.collect::<String>()).unwrap();
        assert!(netns.command("ip").arg("-batch").arg(file.path()).status().unwrap().success());
        assert!(events.receive_notifications().unwrap().is_none(), "some were lost");
        events.socket.set_nonblocking(true).unwrap();
        assert_eq!(events.receive_notifications().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
