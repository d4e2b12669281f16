//! Encodes a session's request into datagrams, and reassembles a large result.
//!
//! A command that does not fit a datagram is uploaded in fragments, and cannot be applied until the last one is
//! sent. The member in this process takes every command whole. A large result is downloaded in blocks. If the leader no longer has it, the session repeats the request.

use std::time::Instant;

use bytes::Bytes;

use super::download::{Download, Prefix};
use super::flow::Path;
use super::route::Route;
use super::upload::Upload;
use super::{Group, LocalMessage, MIN_MTU_PAYLOAD_BYTES, RequestError};
use crate::client::packets::Packets;
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{
    ClientRequest, Conditions, Fragment, FragmentAck, REQUEST_HEADER_BYTES, WINDOW_FRAGMENTS,
    fragment_bytes_max,
};

/// The number of requests that use the minimum MTU after a suspected path MTU black hole.
pub(super) const MIN_MTU_REQUESTS: u32 = 1000;

#[derive(Debug, Default)]
pub(super) struct Transfer {
    command: Bytes,
    /// The number of the last transmission.
    attempt: u16,
    /// The request if it fits a datagram, or its cancellation.
    datagram: Vec<u8>,
    /// The next packets of the upload or download.
    burst: Packets,
    upload: Option<Box<Upload>>,
    download: Option<Box<Download>>,
    /// The received bytes of a download that timed out.
    prefix: Option<Box<Prefix>>,
    /// Why the write was refused, while its cancellation is not confirmed.
    cancelling: Option<RequestError>,
    min_mtu_requests: u32,
    /// Bytes that the caller puts in front of each packet of the request.
    pub headroom: usize,
    /// The result of a completed download.
    pub result: Vec<u8>,
}

impl Transfer {
    pub(crate) fn start(&mut self, group: &Group, route: &Route, command: Bytes, now: Instant) {
        (self.command, self.result) = (command, Vec::new());
        self.min_mtu_requests = self.min_mtu_requests.saturating_sub(1);
        let payload_bytes = self.payload_bytes(group);
        if !route.is_local() && self.command.len() > fragment_bytes_max(payload_bytes) {
            let upload = Upload::new(self.command.clone(), payload_bytes, route.target());
            self.upload.insert(Box::new(upload)).start(group, true, now);
        }
    }

    fn payload_bytes(&self, group: &Group) -> usize {
        group.payload_bytes(self.min_mtu_requests > 0) - self.headroom
    }

    /// Returns the datagrams to send, or only the leader discovery `query` if there is one.
    pub(crate) fn packets<'a>(&'a self, query: Option<&'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
        let is_single = self.download.is_none() && (self.upload.is_none() || self.is_cancelling());
        let single = query.or(is_single.then_some(&self.datagram[..]));
        let burst = self.burst.iter().take_while(move |_| single.is_none()).map(|(_, packet)| packet);
        single.filter(|packet| !packet.is_empty()).into_iter().chain(burst)
    }

    /// Returns what takes the place of [`Self::packets`] for the member in this process.
    pub(crate) fn local_message(
        &self,
        (client, request): (u64, u64),
        conditions: Option<Conditions>,
    ) -> LocalMessage {
        if self.download.is_some() {
            return LocalMessage::Ask(FragmentAck { client, request, have: 0 });
        }
        let (attempt, command) = match self.cancelling {
            Some(_) => (Cancellation::ATTEMPT, Bytes::new()),
            None => (self.attempt, self.command.clone()),
        };
        LocalMessage::Request { client, request, attempt, command, conditions }
    }

    /// Encodes the request's next packets. Returns whether they can complete the command.
    pub(crate) fn write_request(
        &mut self,
        group: &Group,
        route: &Route,
        id: (u64, u64),
        attempt: u16,
    ) -> bool {
        let (client, request) = id;
        self.attempt = attempt;
        if route.is_local() {
            self.datagram.clear();
        } else if self.is_cancelling() {
            group.encode(&mut self.datagram, |out| Cancellation::request(client, request).encode(out));
        } else if let Some(upload) = &mut self.upload {
            return upload.write(group, id, attempt, &mut self.burst);
        } else {
            let request = ClientRequest { client, request, attempt, command: &self.command };
            group.encode_request(&request, &mut self.datagram);
        }
        !self.is_cancelling()
    }

    /// Prepares to send the request again, whole or in fragments, as its new target needs it.
    pub(crate) fn prepare_retry(&mut self, group: &Group, route: &Route, may_be_applied: bool, now: Instant) {
        if route.is_local() {
            self.upload = None;
        } else {
            self.limit_payload(route, self.payload_bytes(group));
        }
        if let Some(upload) = self.upload.as_mut().filter(|_| self.cancelling.is_none()) {
            upload.retry(group, route.target(), may_be_applied, now);
        }
    }

    /// Shortens the datagrams of this request and the next ones, in case the path silently drops long ones.
    pub(crate) fn fall_back_to_min_mtu(&mut self, group: &Group, route: &Route) {
        if !route.is_local()
            && !self.upload().is_some_and(Upload::is_delivered)
            && self.limit_payload(route, group.payload_bytes(true) - self.headroom)
        {
            self.min_mtu_requests = MIN_MTU_REQUESTS;
        }
    }

    /// Limits the request's payloads to `payload_bytes`, fragmenting it if necessary. Returns whether they were longer before.
    fn limit_payload(&mut self, route: &Route, payload_bytes: usize) -> bool {
        if let Some(upload) = &mut self.upload {
            return upload.limit_payload(payload_bytes);
        }
        if REQUEST_HEADER_BYTES + self.command.len() > payload_bytes {
            self.upload = Some(Box::new(Upload::new(self.command.clone(), payload_bytes, route.target())));
        }
        self.upload.is_some()
    }

    pub(crate) fn upload(&self) -> Option<&Upload> {
        self.upload.as_deref()
    }

    /// Returns the upload, unless a download or a cancellation has superseded it.
    pub(crate) fn active_upload(&mut self) -> Option<&mut Upload> {
        self.upload.as_deref_mut().filter(|_| self.download.is_none() && self.cancelling.is_none())
    }

    pub(crate) fn pause_upload(&mut self) {
        if let Some(upload) = &mut self.upload {
            upload.pause();
        }
    }

    pub(crate) fn download(&self) -> Option<&Download> {
        self.download.as_deref()
    }

    pub(crate) fn start_download(
        &mut self,
        group: &Group,
        route: &Route,
        bytes: usize,
        checksum: u64,
        now: Instant,
    ) {
        let path = (!route.is_local()).then_some(Path::From(route.target()));
        let prefix = self.prefix.take().map(|prefix| *prefix).unwrap_or_default();
        self.download = Some(Box::new(Download::new(group, bytes, checksum, path, prefix, now)));
    }

    pub(crate) fn on_download_delayed(&mut self, now: Instant) {
        self.download.iter_mut().for_each(|download| download.requested_at = now);
    }

    /// Encodes the download's queued requests. Returns whether there were any.
    pub(crate) fn write_block_requests(&mut self, group: &Group, id: (u64, u64), now: Instant) -> bool {
        let Some(download) = self.download.as_mut().filter(|download| download.has_output()) else {
            return false;
        };
        download.write(group, id, now, &mut self.burst);
        true
    }

    /// Returns whether the fragment adds to the result.
    pub(crate) fn on_fragment(&mut self, group: &Group, fragment: &Fragment<'_>, now: Instant) -> bool {
        self.download.as_mut().is_some_and(|download| download.add(group, fragment, now))
    }

    /// Ends the download if it is complete. Returns whether that produced a result with the right checksum.
    pub(crate) fn finish_download(&mut self) -> bool {
        let download = self.download.take_if(|download| download.is_complete());
        let Some(result) = download.and_then(|download| download.into_result()) else { return false };
        self.result = result;
        true
    }

    /// Retries a download after a timeout, or abandons it after the second in a row. Returns whether the download continues.
    pub(crate) fn retry_download(&mut self) -> bool {
        if let Some(download) = self.download.take_if(|download| !download.retry()) {
            self.prefix = Some(Box::new(download.into_prefix()));
        }
        self.download.is_some()
    }

    pub(crate) fn abort_download(&mut self) {
        self.download = None;
    }

    /// Sends a cancellation instead of the request from now on.
    pub(crate) fn start_cancelling(&mut self, refusal: RequestError) {
        self.cancelling = Some(refusal);
    }

    pub(crate) fn is_cancelling(&self) -> bool {
        self.cancelling.is_some()
    }

    /// Returns the refusal that started the cancellation.
    pub(crate) fn stop_cancelling(&mut self) -> Option<RequestError> {
        self.cancelling.take()
    }

    /// Returns when a block in flight counts as lost.
    pub(crate) fn retransmit_at(&self) -> Option<Instant> {
        match &self.download {
            Some(download) => download.retransmit_at(),
            None => self.upload.as_ref()?.retransmit_at(),
        }
    }

    /// Returns when to call [`Self::on_deadline`], which retransmits or sends what the pacer has held back.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match &self.download {
            Some(download) => download.deadline(),
            None => self.upload.as_ref()?.deadline(),
        }
    }

    pub(crate) fn on_deadline(&mut self, group: &Group, now: Instant) {
        if let Some(download) = &mut self.download {
            download.poll(group, now);
        } else if let Some(upload) = &mut self.upload {
            upload.on_deadline(group, now);
        }
    }

    pub(crate) fn end(&mut self) {
        self.command = Bytes::new();
        if self.upload.take().is_some() {
            // An idle session keeps only enough memory for a short upload.
            self.burst.clear_to(2 * WINDOW_FRAGMENTS * MIN_MTU_PAYLOAD_BYTES);
        }
        (self.download, self.prefix, self.cancelling) = (None, None, None);
    }
}
