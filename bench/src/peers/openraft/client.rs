//! Client sessions. They share one connection, so that concurrent requests share system calls, as Electrode's do.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{CLIENT_PORT, ClientError, Request, Response};
use crate::openraft_adapter::frames;

/// A connection without any response for this long has failed.
const TIMEOUT: Duration = Duration::from_secs(10);
const CLOSED: &str = "the connection was closed or timed out";

pub struct Session {
    number: usize,
    requests: UnboundedSender<(usize, Request)>,
    responses: UnboundedReceiver<Response>,
}

impl Session {
    pub(super) async fn call(&mut self, request: Request) -> Result<Bytes, ClientError> {
        if self.responses.is_closed() || self.requests.send((self.number, request)).is_err() {
            return Err(CLOSED.into());
        }
        Ok(self.responses.recv().await.ok_or(CLOSED)??)
    }
}

pub(super) async fn connect(host: IpAddr, count: usize) -> Result<Vec<Session>, ClientError> {
    let (mut reader, mut writer) = frames::split(TcpStream::connect((host, CLIENT_PORT)).await?)?;
    let (requests, mut queue) = unbounded_channel();
    let session = |number| {
        let (sender, responses) = unbounded_channel();
        (sender, Session { number, requests: requests.clone(), responses })
    };
    let (senders, sessions): (Vec<_>, Vec<_>) = (0..count).map(session).unzip();
    tokio::spawn(async move { writer.send_all(stream::poll_fn(|context| queue.poll_recv(context))).await });
    tokio::spawn(async move {
        while let Ok(Ok((number, response))) =
            tokio::time::timeout(TIMEOUT, reader.receive::<(usize, _)>()).await
        {
            // The session may have ended.
            let _ = senders[number].send(response);
        }
    });
    Ok(sessions)
}

/// Sends one request on a new connection.
pub(super) async fn call(host: IpAddr, request: Request) -> Result<Bytes, ClientError> {
    connect(host, 1).await?[0].call(request).await
}
