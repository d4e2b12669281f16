//! Measures the GET rate of a single-threaded memcached over UDP. As in Electrode's load generator, the
//! sessions run on another virtual host, have four keys each and share one batched socket. Every response is
//! checked.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use electrode::fabric::{Fabric, FabricConfig};
use paxos_demo::lab::bench::under_load::WARM_UP;
use paxos_demo::lab::stop::Stop;
use paxos_demo::lab::workload::batch_socket::BatchSocket;

use crate::peers::RunParams;

const PORT: u16 = 11211;
/// Keys per session.
const KEYS: usize = 4;
/// Length of memcached's UDP header: request ID, sequence number, datagram count and a reserved field.
const FRAME_BYTES: usize = 8;
/// The receive timeout, and the retry interval while the server starts.
const TIMEOUT: Duration = Duration::from_millis(200);
const TRIES: usize = 50;

/// The memcached process, killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A GET request and its expected response, without the UDP header.
struct Get {
    request: Vec<u8>,
    response: Vec<u8>,
}

fn with_udp_header(number: usize, text: &str) -> Vec<u8> {
    [&(number as u16).to_be_bytes()[..], &[0, 0, 0, 1, 0, 0], text.as_bytes()].concat()
}

/// Starts a server and returns its GETs per second. With `no_gso`, each request is sent as a separate packet.
pub fn gets_per_second(params: &RunParams, no_gso: bool, stop: &Stop) -> Result<f64, Box<dyn Error>> {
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
    socket.set_read_timeout(Some(TIMEOUT))?;
    let gets = (0..params.clients * KEYS).map(|number| store(&socket, number, params.payload_bytes));
    let gets = gets.collect::<io::Result<Vec<_>>>()?;
    let socket = BatchSocket::new(socket, params.clients);
    Ok(run_load(if no_gso { socket.without_gso() } else { socket }, &gets, params.seconds, stop)?)
}

/// Writes a key and returns the GET for it.
fn store(socket: &UdpSocket, number: usize, bytes: usize) -> io::Result<Get> {
    let (key, value) = (format!("key{number:05}"), format!("{number:0bytes$}"));
    let (set, mut reply) =
        (with_udp_header(number, &format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())), [0; 64]);
    for _ in 0..TRIES {
        match socket.send(&set).and_then(|_| socket.recv(&mut reply)) {
            Ok(length) if reply[..length] == with_udp_header(number, "STORED\r\n") => {
                let response = format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len()).into_bytes();
                return Ok(Get { request: with_udp_header(number, &format!("get {key}\r\n")), response });
            }
            _ => std::thread::sleep(TIMEOUT),
        }
    }
    Err(io::Error::other("memcached did not store the value"))
}

/// Runs the closed-loop sessions and returns the GETs per second.
fn run_load(mut socket: BatchSocket, gets: &[Get], seconds: f64, stop: &Stop) -> io::Result<f64> {
    let mut next: Vec<usize> = (0..gets.len()).step_by(KEYS).collect();
    let (start, mut completed) = (Instant::now() + WARM_UP, 0_u32);
    while start.elapsed().as_secs_f64() < seconds {
        if stop.requested() {
            return Err(io::Error::other("interrupted; all temporary resources were removed"));
        }
        socket.send(next.drain(..).map(|number| &gets[number].request[..]))?;
        let receive =
            if gets.len() == KEYS { BatchSocket::receive_busy_polling } else { BatchSocket::receive };
        let received = (0..TRIES).map(|_| receive(&mut socket)).find(|received| !matches!(received, Ok(0)));
        for i in 0..received.ok_or_else(|| io::Error::other("memcached stopped responding"))?? {
            let (frame, text) =
                socket.datagram(i).split_first_chunk::<FRAME_BYTES>().unwrap_or((&[0; FRAME_BYTES], &[]));
            let number = usize::from(u16::from_be_bytes([frame[0], frame[1]]));
            if gets.get(number).is_none_or(|get| get.response != text) {
                return Err(io::Error::other(format!("memcached returned {}", text.escape_ascii())));
            }
            next.push(number - number % KEYS + (number + 1) % KEYS);
        }
        if Instant::now() >= start {
            completed += next.len() as u32;
        }
    }
    Ok(f64::from(completed) / seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_cycles_through_keys_and_detects_wrong_response() {
        let [server, client] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        client.connect(server.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.set_read_timeout(Some(TIMEOUT * TRIES as u32)).unwrap();
        let get = |number| Get {
            request: with_udp_header(number, "get"),
            response: format!("value {number}").into_bytes(),
        };
        let gets: Vec<Get> = (0..KEYS).map(get).collect();
        let error = std::thread::scope(|scope| {
            scope.spawn(|| {
                for nth in 0..=3 * KEYS {
                    let (number, mut request) = (nth % KEYS, [0; 64]);
                    let (length, from) = server.recv_from(&mut request).unwrap();
                    assert_eq!(request[..length], gets[number].request);
                    let value = if nth < 3 * KEYS { number } else { number + 1 };
                    server.send_to(&with_udp_header(number, &format!("value {value}")), from).unwrap();
                }
            });
            run_load(BatchSocket::new(client, 1), &gets, 60.0, &Stop::default()).unwrap_err()
        });
        assert_eq!(error.to_string(), "memcached returned value 1");
    }
}
