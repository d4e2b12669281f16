//! One TCP connection between each pair of members, on the node's own thread. A connection that fails is not reopened.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use electrode::types::ReplicaId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

fn put_frame(out: &mut Vec<u8>, body: &[u8]) {
    out.extend((body.len() as u32).to_le_bytes());
    out.extend_from_slice(body);
}

fn take_frame(input: &mut BytesMut) -> Option<Bytes> {
    let length = u32::from_le_bytes(*input.first_chunk()?) as usize;
    (4 + length <= input.len()).then(|| {
        input.advance(4);
        input.split_to(length).freeze()
    })
}

struct Connection {
    peer: ReplicaId,
    stream: TcpStream,
    input: BytesMut,
    output: Vec<u8>,
}

pub struct Mesh {
    connections: Vec<Connection>,
    buffer: Vec<u8>,
}

impl Mesh {
    /// Connects to the members with lower IDs, and accepts connections from those with higher IDs.
    pub fn connect(members: &[SocketAddr], me: ReplicaId) -> io::Result<Self> {
        let (listener, since) = (TcpListener::bind(members[me.index()])?, Instant::now());
        let mut connections = Vec::new();
        while connections.len() + 1 < members.len() {
            let mut stream = match members[..me.index()].get(connections.len()).map(TcpStream::connect) {
                Some(Err(_)) if since.elapsed() < CONNECT_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                }
                Some(stream) => stream?,
                None => listener.accept()?.0,
            };
            let mut id = [me.0];
            stream.set_nodelay(true)?;
            stream.write_all(&id)?;
            stream.read_exact(&mut id)?;
            connections.push(Connection {
                peer: ReplicaId(id[0]),
                stream,
                input: BytesMut::new(),
                output: Vec::new(),
            });
        }
        Ok(Self { connections, buffer: vec![0; 1 << 20] })
    }

    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.connections.iter().map(|connection| connection.stream.as_fd())
    }

    pub fn queue(&mut self, to: ReplicaId, message: &[u8]) {
        if let Some(connection) = self.connections.iter_mut().find(|connection| connection.peer == to) {
            put_frame(&mut connection.output, message);
        }
    }

    pub fn flush(&mut self) {
        self.connections.retain_mut(|Connection { stream, output, .. }| {
            stream.write_all(output.drain(..).as_slice()).is_ok()
        });
    }

    pub fn receive(&mut self, deliver: &mut dyn FnMut(Bytes)) {
        let mut fds: Vec<_> =
            self.descriptors().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        // An interrupted call reports nothing as readable.
        let _ = poll(&mut fds, Some(&Timespec::default()));
        let mut readable = fds.iter().map(|fd| !fd.revents().is_empty()).collect::<Vec<_>>().into_iter();
        self.connections.retain_mut(|Connection { stream, input, .. }| {
            if readable.next() == Some(true) {
                let Ok(length @ 1..) = stream.read(&mut self.buffer) else { return false };
                input.extend_from_slice(&self.buffer[..length]);
                std::iter::from_fn(|| take_frame(input)).for_each(&mut *deliver);
            }
            true
        });
    }
}
