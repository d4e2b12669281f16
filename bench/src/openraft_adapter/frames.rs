//! Length-prefixed bincode messages over TCP.

use std::io;
use std::pin::pin;

use futures_util::{FutureExt, Stream, StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Size of the read and write buffers. Messages are coalesced into one system call up to this many bytes.
const BUFFER_BYTES: usize = 256 << 10;

pub fn split(stream: TcpStream) -> io::Result<(Reader, Writer)> {
    stream.set_nodelay(true)?;
    let (input, output) = stream.into_split();
    let input = BufReader::with_capacity(BUFFER_BYTES, input);
    Ok((Reader { input, buffer: Vec::new() }, Writer { output, buffer: Vec::new() }))
}

pub struct Reader {
    input: BufReader<OwnedReadHalf>,
    buffer: Vec<u8>,
}

impl Reader {
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.input.read_u32_le().await? as usize;
        self.buffer.resize(length.max(self.buffer.len()), 0);
        self.input.read_exact(&mut self.buffer[..length]).await?;
        decode(&self.buffer[..length])
    }

    /// Returns whether a whole message has arrived, so that [`Self::receive`] will not wait.
    pub fn has_message(&self) -> bool {
        let header = self.input.buffer().split_first_chunk();
        header.is_some_and(|(length, rest)| rest.len() >= u32::from_le_bytes(*length) as usize)
    }

    /// Yields messages until the connection ends or fails.
    pub fn into_stream<T: DeserializeOwned>(self) -> impl Stream<Item = T> {
        stream::unfold(self, |mut reader| async { Some((reader.receive().await.ok()?, reader)) })
    }
}

pub struct Writer {
    output: OwnedWriteHalf,
    buffer: Vec<u8>,
}

impl Writer {
    pub async fn send(&mut self, message: impl Serialize) -> io::Result<()> {
        self.send_all(stream::iter([message])).await
    }

    /// Coalesces the messages that are ready, and never delays one to wait for more.
    pub async fn send_all(&mut self, messages: impl Stream<Item: Serialize>) -> io::Result<()> {
        let mut messages = pin!(messages.fuse());
        while let Some(first) = messages.next().await {
            self.buffer.clear();
            encode_frame(&first, &mut self.buffer)?;
            while self.buffer.len() < BUFFER_BYTES
                && let Some(Some(next)) = messages.next().now_or_never()
            {
                encode_frame(&next, &mut self.buffer)?;
            }
            self.output.write_all(&self.buffer).await?;
        }
        Ok(())
    }
}

/// Appends the length of the encoded value, then the value.
fn encode_frame(value: &impl Serialize, buffer: &mut Vec<u8>) -> io::Result<()> {
    let start = buffer.len();
    buffer.extend([0; 4]);
    let length = u32::try_from(encode(value, buffer)?).map_err(io::Error::other)?;
    buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

pub(super) fn encode(value: &impl Serialize, buffer: &mut Vec<u8>) -> io::Result<usize> {
    bincode::serde::encode_into_std_write(value, buffer, bincode::config::standard())
        .map_err(io::Error::other)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    Ok(bincode::serde::decode_from_slice(bytes, bincode::config::standard()).map_err(io::Error::other)?.0)
}
