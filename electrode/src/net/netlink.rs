//! Synchronous questions to the kernel over netlink; what is asked stands beside who asks.

use std::io;
use std::marker::PhantomData;

use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};

/// A list is read so often before it counts as one that cannot be read.
const DUMPS_MAX: usize = 10;

/// A netlink socket in the namespace of the thread that opened it; `M` is what its protocol says.
pub(crate) struct Netlink<M = RouteNetlinkMessage> {
    socket: Socket,
    sequence: u32,
    messages: PhantomData<fn() -> M>,
}

impl Netlink {
    /// For links, addresses, routes and neighbours.
    pub(crate) fn open() -> io::Result<Self> {
        Self::connect(NETLINK_ROUTE)
    }
}

impl<M: NetlinkSerializable + NetlinkDeserializable + Clone> Netlink<M> {
    pub(crate) fn connect(protocol: isize) -> io::Result<Self> {
        let mut socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0, messages: PhantomData })
    }

    /// Opens a socket that also hears of changes in multicast groups.
    #[cfg(ebpf)]
    pub(crate) fn subscribe(protocol: isize, groups: &[u32]) -> io::Result<Self> {
        let mut netlink = Self::connect(protocol)?;
        for &group in groups {
            netlink.socket.add_membership(group)?;
        }
        // The answers of the kernel come from port 0 as before; connect would not change that.
        netlink.sequence = 1;
        Ok(netlink)
    }

    /// Descriptor for poll.
    #[cfg(ebpf)]
    pub(crate) fn as_raw_fd(&self) -> std::os::fd::RawFd {
        std::os::fd::AsRawFd::as_raw_fd(&self.socket)
    }

    /// Sends one request and collects its answers. A list that changed while it was read is read again.
    pub(crate) fn request(&mut self, message: M, flags: u16) -> io::Result<Vec<M>> {
        for _ in 0..DUMPS_MAX {
            if let Some(answers) = self.request_once(message.clone(), flags)? {
                return Ok(answers);
            }
        }
        Err(io::Error::new(
            io::ErrorKind::Interrupted,
            "the kernel's table kept changing during the netlink dump",
        ))
    }

    /// `None`: the answers do not belong together, for something changed between them.
    fn request_once(&mut self, message: M, flags: u16) -> io::Result<Option<Vec<M>>> {
        self.sequence += 1;
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        header.sequence_number = self.sequence;
        let mut packet = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
        packet.finalize();
        let mut bytes = vec![0; packet.buffer_len()];
        packet.serialize(&mut bytes);
        self.socket.send(&bytes, 0)?;

        let is_list = flags & NLM_F_DUMP == NLM_F_DUMP;
        let mut answers = Answers { taken: Vec::new(), is_whole: true, is_list };
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            for message in split(&datagram)? {
                if message.header.sequence_number == self.sequence && answers.take(message)? {
                    return Ok(answers.is_whole.then_some(answers.taken));
                }
            }
        }
    }

    /// Changes that arrived, for a subscribed socket. `None`: some were lost, look at everything again. What was queued then
    /// is older than that look, and gone.
    #[cfg(ebpf)]
    pub(crate) fn changes(&mut self) -> io::Result<Option<Vec<M>>> {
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
                self.forget_queued();
                Ok(None)
            }
            Err(e) => Err(e),
        }
    }

    /// Empties the queue, however often it overflows meanwhile.
    #[cfg(ebpf)]
    fn forget_queued(&mut self) {
        loop {
            match self.socket.recv(&mut Vec::with_capacity(1), libc::MSG_DONTWAIT) {
                Err(e) if !matches!(e.raw_os_error(), Some(libc::ENOBUFS | libc::EINTR)) => return,
                _ => {}
            }
        }
    }
}

/// What has come of the answers to one request.
struct Answers<M> {
    taken: Vec<M>,
    is_whole: bool,
    is_list: bool,
}

impl<M: NetlinkDeserializable> Answers<M> {
    /// Takes the next one; whether it was the last.
    fn take(&mut self, message: NetlinkMessage<M>) -> io::Result<bool> {
        self.is_whole &= message.header.flags & NLM_F_DUMP_INTR == 0;
        match message.payload {
            NetlinkPayload::Done(_) => Ok(true),
            NetlinkPayload::Error(e) if e.code.is_some() => Err(e.to_io()),
            NetlinkPayload::Error(_) => Ok(true),
            NetlinkPayload::InnerMessage(inner) => {
                self.taken.push(inner);
                Ok(!self.is_list)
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

#[cfg(test)]
mod tests {
    use super::*;
    use netlink_packet_core::DoneMessage;
    use netlink_packet_route::neighbour::NeighbourMessage;

    /// The kernel marks some message of such a list, not always the last one.
    #[test]
    fn a_list_that_changed_while_it_was_read_is_not_whole() {
        for marked in [None, Some(0), Some(1), Some(2)] {
            let mut answers = Answers { taken: Vec::new(), is_whole: true, is_list: true };
            for at in 0..3 {
                let mut header = NetlinkHeader::default();
                header.flags = if marked == Some(at) { NLM_F_DUMP_INTR } else { 0 };
                let entry = RouteNetlinkMessage::NewNeighbour(NeighbourMessage::default());
                let payload = match at {
                    2 => NetlinkPayload::Done(DoneMessage::default()),
                    _ => NetlinkPayload::InnerMessage(entry),
                };
                assert_eq!(answers.take(NetlinkMessage::new(header, payload)).unwrap(), at == 2);
            }
            assert_eq!((answers.taken.len(), answers.is_whole), (2, marked.is_none()), "{marked:?}");
        }
    }

    /// The kernel tells of changes through a queue with an end. After a loss the tables are read, and what is queued is older.
    #[cfg(all(feature = "fabric", ebpf))]
    #[test]
    fn nothing_that_was_queued_before_a_loss_is_heard_after_it() {
        const RTNLGRP_LINK: u32 = 1;
        let Ok(netns) = crate::fabric::NetNs::new() else {
            return electrode_testkit::skip(
                "nothing_that_was_queued_before_a_loss_is_heard_after_it",
                "it needs root",
            );
        };
        let subscribe = || Netlink::<RouteNetlinkMessage>::subscribe(NETLINK_ROUTE, &[RTNLGRP_LINK]);
        let mut events = netns.run(subscribe).unwrap().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let changes = (0..5000).map(|n| format!("link set lo mtu {}\n", 2000 + n % 2));
        std::fs::write(&file, changes.collect::<String>()).unwrap();
        assert!(netns.command("ip").arg("-batch").arg(file.path()).status().unwrap().success());
        assert!(events.changes().unwrap().is_none(), "some were lost");
        events.socket.set_non_blocking(true).unwrap();
        assert_eq!(events.changes().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
