//! GETs of one memcached with one thread, over UDP, asked as our load generator asks: from another virtual host, by sessions with four keys
//! each that share one batched socket. Every answer is checked.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use electrode::fabric::{Fabric, FabricConfig};
use paxos_demo::bench::under_load::WARM_UP;
use paxos_demo::stop::Stop;
use paxos_demo::workload::batch_socket::BatchSocket;

use crate::peers::Shape;

const PORT: u16 = 11211;
/// Of a session.
const KEYS: usize = 4;
/// What stands before the text of a datagram: number of the request, of this datagram, how many there are, and nothing.
const FRAME_BYTES: usize = 8;
/// For one answer, and so often while the server starts.
const PATIENCE: Duration = Duration::from_millis(200);
const TRIES: usize = 50;

/// It ends with this.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A GET, and its answer without the frame.
struct Get {
    request: Vec<u8>,
    answer: Vec<u8>,
}

fn framed(number: usize, text: &str) -> Vec<u8> {
    [&(number as u16).to_be_bytes()[..], &[0, 0, 0, 1, 0, 0], text.as_bytes()].concat()
}

/// Starts a server, and returns how many GETs it answers in a second. `apart`: each is a packet of its own.
pub fn gets_per_second(shape: &Shape, apart: bool, stop: &Stop) -> Result<f64, Box<dyn Error>> {
    let fabric = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() })?;
    let [server, client] = [0, 1].map(|host| fabric.host(host));
    let mut command = Command::new("memcached");
    command.args([
        "-u",
        "nobody",
        "-t",
        "1",
        "-p",
        "0",
        "-U",
        &PORT.to_string(),
        "-l",
        &server.addr().to_string(),
    ]);
    let started = server.netns().run(|| command.stdin(Stdio::null()).spawn())?;
    let _server = Server(
        started.map_err(|error| format!("cannot start memcached (Debian package memcached): {error}"))?,
    );
    let socket = client.netns().run(|| UdpSocket::bind((client.addr(), 0)))??;
    socket.connect(SocketAddr::from((server.addr(), PORT)))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let gets = (0..shape.clients * KEYS).map(|number| store(&socket, number, shape.payload_bytes));
    let gets = gets.collect::<io::Result<Vec<_>>>()?;
    let socket = BatchSocket::new(socket, shape.clients);
    Ok(load(if apart { socket.apart() } else { socket }, &gets, shape.seconds, stop)?)
}

/// Writes a key.
fn store(socket: &UdpSocket, number: usize, bytes: usize) -> io::Result<Get> {
    let (key, value) = (format!("key{number:05}"), format!("{number:0bytes$}"));
    let (set, mut reply) =
        (framed(number, &format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())), [0; 64]);
    for _ in 0..TRIES {
        match socket.send(&set).and_then(|_| socket.recv(&mut reply)) {
            Ok(length) if reply[..length] == framed(number, "STORED\r\n") => {
                let answer = format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len()).into_bytes();
                return Ok(Get { request: framed(number, &format!("get {key}\r\n")), answer });
            }
            _ => std::thread::sleep(PATIENCE),
        }
    }
    Err(io::Error::other("memcached did not store the value"))
}

/// Each session asks for its next key as soon as it has an answer.
fn load(mut socket: BatchSocket, gets: &[Get], seconds: f64, stop: &Stop) -> io::Result<f64> {
    let mut next: Vec<usize> = (0..gets.len()).step_by(KEYS).collect();
    let (begin, mut answered) = (Instant::now() + WARM_UP, 0_u32);
    while begin.elapsed().as_secs_f64() < seconds {
        if stop.requested() {
            return Err(io::Error::other("interrupted; all temporary resources were removed"));
        }
        socket.send(next.drain(..).map(|number| &gets[number].request[..]))?;
        let receive = if gets.len() == KEYS { BatchSocket::look_and_receive } else { BatchSocket::receive };
        let received = (0..TRIES).map(|_| receive(&mut socket)).find(|received| !matches!(received, Ok(0)));
        for i in 0..received.ok_or_else(|| io::Error::other("memcached stopped responding"))?? {
            let (frame, text) =
                socket.datagram(i).split_first_chunk::<FRAME_BYTES>().unwrap_or((&[0; FRAME_BYTES], &[]));
            let number = usize::from(u16::from_be_bytes([frame[0], frame[1]]));
            if gets.get(number).is_none_or(|get| get.answer != text) {
                return Err(io::Error::other(format!("memcached returned {}", text.escape_ascii())));
            }
            next.push(number - number % KEYS + (number + 1) % KEYS);
        }
        if Instant::now() >= begin {
            answered += next.len() as u32;
        }
    }
    Ok(f64::from(answered) / seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_asks_for_its_keys_in_turn_until_an_answer_is_wrong() {
        let [server, client] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        client.connect(server.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        server.set_read_timeout(Some(PATIENCE * TRIES as u32)).unwrap();
        let get =
            |number| Get { request: framed(number, "get"), answer: format!("value {number}").into_bytes() };
        let gets: Vec<Get> = (0..KEYS).map(get).collect();
        let error = std::thread::scope(|scope| {
            scope.spawn(|| {
                for nth in 0..=3 * KEYS {
                    let (number, mut request) = (nth % KEYS, [0; 64]);
                    let (length, from) = server.recv_from(&mut request).unwrap();
                    assert_eq!(request[..length], gets[number].request);
                    let value = if nth < 3 * KEYS { number } else { number + 1 };
                    server.send_to(&framed(number, &format!("value {value}")), from).unwrap();
                }
            });
            load(BatchSocket::new(client, 1), &gets, 60.0, &Stop::default()).unwrap_err()
        });
        assert_eq!(error.to_string(), "memcached returned value 1");
    }
}
