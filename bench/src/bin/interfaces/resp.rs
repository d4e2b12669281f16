//! A Redis client that repeats a fixed sequence of requests. Unlike with `redis-benchmark`, one request can prepare the next.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::Result;
use crate::comparison::{Caller, closed_loop};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Encodes requests, which are separated by `; `. A word that starts with `@` is a key of this client, `VALUE` has `bytes` bytes,
/// and `~` stands for a space within a word.
fn encode(requests: &str, client: usize, bytes: usize) -> Vec<Vec<u8>> {
    let word = |word: &str| match word.strip_prefix('@') {
        Some(name) => format!("{name}:{client}"),
        None if word == "VALUE" => "v".repeat(bytes),
        None => word.replace('~', " "),
    };
    let request = |line: &str| {
        let words: Vec<_> =
            line.split(' ').map(word).map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
    };
    requests.split("; ").filter(|line| !line.is_empty()).map(request).collect()
}

pub struct Connection {
    stream: BufReader<TcpStream>,
    requests: Vec<Vec<u8>>,
    /// The first line of the last reply or of its last element.
    line: String,
    value: Vec<u8>,
}

impl Connection {
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
            requests: Vec::new(),
            line: String::new(),
            value: Vec::new(),
        })
    }

    /// Sends these requests once, and returns the first line of the last reply.
    pub async fn run(&mut self, requests: &str, client: usize, bytes: usize) -> Result<&str> {
        self.requests = encode(requests, client, bytes);
        tokio::time::timeout(REPLY_TIMEOUT, self.call()).await??;
        Ok(self.line.trim_end())
    }

    /// Reads one reply. An error, or a missing value, fails the benchmark.
    async fn read_reply(&mut self) -> Result<()> {
        let mut elements = 1;
        while elements > 0 {
            self.line.clear();
            self.stream.read_line(&mut self.line).await?;
            let unexpected = || format!("unexpected reply: {:?}", self.line);
            match self.line.trim_end().split_at_checked(1).ok_or("the server closed the connection")? {
                ("+" | ":", _) => {}
                ("*", count) => elements += count.parse::<usize>().map_err(|_| unexpected())?,
                ("$", bytes) => {
                    self.value.resize(bytes.parse::<usize>().map_err(|_| unexpected())? + 2, 0);
                    self.stream.read_exact(&mut self.value).await?;
                }
                _ => return Err(unexpected().into()),
            }
            elements -= 1;
        }
        Ok(())
    }
}

impl Caller for Connection {
    async fn call(&mut self) -> Result<usize> {
        for index in 0..self.requests.len() {
            self.stream.write_all(&self.requests[index]).await?;
            self.read_reply().await?;
        }
        Ok(self.requests.len())
    }
}

/// The requests of each connection: `setup` once, then `requests` in a loop.
#[derive(Copy, Clone)]
pub struct Load<'a> {
    pub setup: &'a str,
    pub requests: &'a str,
    pub clients: usize,
    pub bytes: usize,
}

impl Load<'_> {
    /// Returns the server's requests per second.
    pub fn measure(self, runtime: &Runtime, server: SocketAddr, duration: Duration) -> Result<f64> {
        runtime.block_on(async {
            let mut connections = Vec::new();
            for client in 0..self.clients {
                let mut connection = Connection::open(server).await?;
                connection.run(self.setup, client, self.bytes).await?;
                connection.requests = encode(self.requests, client, self.bytes);
                connections.push(connection);
            }
            tokio::time::timeout(duration + REPLY_TIMEOUT, closed_loop(connections, duration)).await?
        })
    }
}

/// Returns the clients' runtime. It has one thread, as `redis-benchmark` does.
pub fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}
