//! A TCP load balancer with health checks. Like a Kubernetes Service, it never closes a connection itself.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub struct Balancer {
    pub address: SocketAddr,
    /// The backend that gets new connections while it is healthy.
    pub preferred: Arc<AtomicUsize>,
}

impl Balancer {
    /// Serves until the process ends.
    pub fn start(backends: Vec<SocketAddr>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let balancer = Self { address: listener.local_addr().unwrap(), preferred: Arc::default() };
        let preferred = Arc::clone(&balancer.preferred);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut candidates =
                    backends.iter().cycle().skip(preferred.load(Relaxed)).take(backends.len());
                if let Some(server) = candidates.find_map(|backend| connect_if_healthy(*backend).ok()) {
                    forward(client.try_clone().unwrap(), server.try_clone().unwrap());
                    forward(server, client);
                }
            }
        });
        balancer
    }
}

fn connect_if_healthy(backend: SocketAddr) -> io::Result<TcpStream> {
    let (mut check, mut reply) = (TcpStream::connect(backend)?, [0; 5]);
    check.write_all(b"PING\r\n")?;
    check.read_exact(&mut reply)?;
    if &reply == b"+PONG" { TcpStream::connect(backend) } else { Err(io::ErrorKind::NotConnected.into()) }
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
        let _ = to.shutdown(Shutdown::Write);
    });
}
