//! Encodes a session's request into datagrams, and reassembles a large result.
//!
//! A command that does not fit a datagram is uploaded in fragments, and cannot be applied until the last one is
//! sent. A large result is downloaded in blocks. If the leader no longer has it, the session repeats the request.

use std::time::Instant;

use electrode::internal::abi::HEADER_BYTES;

use super::download::{Download, Prefix};
use super::flow::Path;
use super::route::Route;
use super::upload::Upload;
use super::{Group, MIN_MTU_PAYLOAD_BYTES, RequestError};
use crate::client::packets::Packets;
use crate::wire::cancellation::Cancellation;
use crate::wire::message::{
    ClientRequest, Fragment, LOCAL_PACKET_BYTES_MAX, Packet, WINDOW_FRAGMENTS, fragment_bytes_max,
};

const LOCAL_RETAINED_BYTES: usize = 512 << 10;
/// The number of requests that use the minimum MTU after a suspected path MTU black hole.
pub(super) const MIN_MTU_REQUESTS: u32 = 1000;

/// A refused write whose cancellation is not confirmed yet.
#[derive(Debug)]
struct Cancelling {
    refusal: RequestError,
    datagram: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// The request, if it fits a datagram.
    packet: Vec<u8>,
    /// The authenticated or encrypted copy of `packet`. Empty if there is no key.
    sealed: Vec<u8>,
    /// The request was left unencrypted for the member in this process, so it must not go to another.
    must_stay_local: bool,
    /// The next packets of the upload or download.
    burst: Packets,
    upload: Option<Box<Upload>>,
    download: Option<Box<Download>>,
    /// The received bytes of a download that timed out.
    prefix: Option<Box<Prefix>>,
    cancelling: Option<Box<Cancelling>>,
    min_mtu_requests: u32,
    /// Bytes that the caller puts in front of each packet of the request.
    pub headroom: usize,
    /// The result of a completed download.
    pub result: Vec<u8>,
}

impl Transfer {
    pub(crate) fn start(
        &mut self,
        group: &Group,
        route: &Route,
        (client, request): (u64, u64),
        command: &[u8],
        now: Instant,
    ) {
        self.result = Vec::new();
        self.min_mtu_requests = self.min_mtu_requests.saturating_sub(1);
        let is_local = route.is_local();
        let payload_bytes = if is_local { LOCAL_PACKET_BYTES_MAX } else { self.payload_bytes(group) };
        if command.len() <= if is_local { payload_bytes } else { fragment_bytes_max(payload_bytes) } {
            group.prepare_request(&ClientRequest { client, request, attempt: 0, command }, &mut self.packet);
        } else {
            let upload = Upload::new(command, payload_bytes, route.target());
            self.upload.insert(Box::new(upload)).start(group, !is_local, now);
        }
    }

    fn payload_bytes(&self, group: &Group) -> usize {
        group.payload_bytes(self.min_mtu_requests > 0) - self.headroom
    }

    /// Gives the encoded request a new session ID and number.
    pub(crate) fn renumber(&mut self, group: &Group, (client, request): (u64, u64)) {
        if self.upload.is_none()
            && let Ok(Packet::Request(old)) = Packet::parse(&self.packet[HEADER_BYTES..])
        {
            let command = &old.command.to_vec();
            group.prepare_request(&ClientRequest { client, request, attempt: 0, command }, &mut self.packet);
        }
    }

    /// Returns the datagrams to send, or only the leader discovery `query` if there is one.
    pub(crate) fn packets<'a>(
        &'a self,
        route: &Route,
        query: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let single = query.or_else(|| match &self.cancelling {
            _ if self.download.is_some() => None,
            _ if self.must_stay_local && !route.is_local() => Some(&[][..]),
            Some(cancelling) => Some(&cancelling.datagram[..]),
            None if self.upload.is_some() => None,
            None => Some(if self.sealed.is_empty() { &self.packet[..] } else { &self.sealed[..] }),
        });
        let burst = self.burst.iter().take_while(move |_| single.is_none()).map(|(_, packet)| packet);
        single.filter(|packet| !packet.is_empty()).into_iter().chain(burst)
    }

    /// Encodes the request's next packets. Returns whether they can complete the command.
    pub(crate) fn write_request(
        &mut self,
        group: &Group,
        route: &Route,
        id: (u64, u64),
        attempt: u16,
    ) -> bool {
        let is_local = route.is_local();
        self.must_stay_local = is_local && group.encrypts();
        if let Some(Cancelling { datagram, .. }) = self.cancelling.as_deref_mut() {
            datagram.clear();
            group.append(datagram, is_local, |out| Cancellation::request(id.0, id.1).encode(out));
            return false;
        }
        if let Some(upload) = &mut self.upload {
            return upload.write(group, id, attempt, is_local, &mut self.burst);
        }
        ClientRequest::set_attempt(&mut self.packet[HEADER_BYTES..], attempt);
        group.seal_copy(&self.packet, is_local, &mut self.sealed);
        true
    }

    /// Prepares to send the request again. It may have been encoded for the local member, in longer packets.
    pub(crate) fn prepare_retry(&mut self, group: &Group, route: &Route, may_be_applied: bool, now: Instant) {
        if !route.is_local() {
            self.limit_payload(route, self.payload_bytes(group));
        }
        if let Some(upload) = self.upload.as_mut().filter(|_| self.cancelling.is_none()) {
            upload.retry(group, route.target(), may_be_applied, now);
        }
    }

    /// Shortens the datagrams of this request and the next ones, in case the path silently drops long ones.
    pub(crate) fn fall_back_to_min_mtu(&mut self, group: &Group, route: &Route) {
        if !self.upload().is_some_and(Upload::is_delivered)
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
        if self.packet.len() > HEADER_BYTES + payload_bytes
            && let Ok(Packet::Request(request)) = Packet::parse(&self.packet[HEADER_BYTES..])
        {
            self.upload = Some(Box::new(Upload::new(request.command, payload_bytes, route.target())));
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
        self.cancelling = Some(Box::new(Cancelling { refusal, datagram: Vec::new() }));
    }

    pub(crate) fn is_cancelling(&self) -> bool {
        self.cancelling.is_some()
    }

    /// Returns the refusal that started the cancellation.
    pub(crate) fn stop_cancelling(&mut self) -> Option<RequestError> {
        self.cancelling.take().map(|cancelling| cancelling.refusal)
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

    pub(crate) fn end(&mut self, route: &Route) {
        if self.upload.take().is_some() {
            // An idle session keeps only enough memory for a short upload.
            let window_bytes = WINDOW_FRAGMENTS * MIN_MTU_PAYLOAD_BYTES;
            self.burst.clear_to(if route.is_local() { LOCAL_RETAINED_BYTES } else { 2 * window_bytes });
        }
        (self.download, self.prefix, self.cancelling) = (None, None, None);
    }
}
