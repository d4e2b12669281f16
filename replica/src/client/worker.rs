//! The work of a remote client's thread, which connects its calls to its sockets.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use electrode::internal::abi::HEADER_BYTES;

use super::application::ApplicationCheck;
use super::calls::Calls;
use super::locator::{Locator, Relocation};
use super::queue::{Consumer, Queue};
use super::read_batch::ReadBatcher;
use super::session::Group;
use super::socket::{Receive, SocketSet, Transmit, ignore_transient, udp};
use crate::ambient;
use crate::config::lookups::{self, Lookups};
use crate::wire::address::MemberAddresses;

/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 1024;
/// The number of receive calls between two polls of the queue.
const BURST: usize = 64;
/// The largest GRO batch.
const BATCH_BYTES: usize = 1 << 16;
/// The kind of the error with which a step fails if the group runs another application.
const OTHER_APPLICATION: io::ErrorKind = io::ErrorKind::InvalidData;

pub(crate) struct Worker<S> {
    calls: Calls,
    read_batcher: ReadBatcher,
    locator: Option<Locator>,
    /// While this is set, calls wait.
    pub(crate) application_check: Option<ApplicationCheck>,
    group: Group,
    sockets: Arc<SocketSet<S>>,
    consumer: Consumer,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
}

impl Worker<UdpSocket> {
    pub(crate) fn run(mut self, stop: &AtomicBool) {
        let reason = loop {
            if stop.load(Ordering::Relaxed) {
                break "the client was dropped".to_owned();
            }
            match self.step(lookups::start_system) {
                Ok(true) => {}
                Ok(false) => self.sleep(),
                Err(error) if error.kind() == OTHER_APPLICATION => break error.to_string(),
                Err(error) => break format!("its socket failed: {error}"),
            }
        };
        self.consumer.queue.close(&reason);
        self.calls.stop(&reason);
    }

    fn sleep(&mut self) {
        if self.consumer.park() {
            let locator_at = self.locator.as_ref().and_then(|locator| locator.deadline(ambient::now()));
            let calls_at = match &self.application_check {
                Some(check) => {
                    self.calls.queue_deadline().map(|at| check.ask_at.map_or(at, |ask_at| at.min(ask_at)))
                }
                None => self.calls.deadline(),
            };
            self.sockets.with_all(|sockets| {
                let fds = sockets.iter().map(AsFd::as_fd).chain([self.consumer.queue.doorbell.as_fd()]);
                _ = udp::wait_readable(fds, calls_at.into_iter().chain(locator_at).min());
            });
        }
        self.consumer.unpark();
    }
}

impl<S: Transmit + Receive> Worker<S> {
    pub(crate) fn new(
        group: Group,
        sockets: Arc<SocketSet<S>>,
        locator: Option<Locator>,
    ) -> io::Result<Self> {
        Ok(Self {
            calls: Calls::new(group.clone().without_key(), 0, REQUESTS_MAX),
            read_batcher: ReadBatcher::default(),
            locator,
            application_check: None,
            group,
            sockets,
            consumer: Consumer::new(REQUESTS_MAX)?,
            incoming: vec![0; BATCH_BYTES],
            outgoing: Vec::new(),
        })
    }

    pub(crate) fn queue(&self) -> &Arc<Queue> {
        &self.consumer.queue
    }

    /// Does the work that is due, without blocking. Returns whether a call or a datagram has arrived.
    pub(crate) fn step(&mut self, look_up: impl FnOnce(Vec<String>, &Lookups)) -> io::Result<bool> {
        let (requests, _) = self.consumer.take();
        let has_requests = requests.len() > 0;
        match self.application_check {
            Some(_) => self.calls.hold(requests, ambient::now()),
            None => requests.for_each(|request| self.calls.submit(request, ambient::now())),
        }
        let cluster_id = self.calls.cluster_id;
        let has_received = self.receive()?;
        if let Some(locator) = self.locator.as_mut().filter(|_| self.calls.cluster_id != cluster_id) {
            let addresses = locator.set_cluster_id(self.calls.cluster_id);
            addresses.into_iter().for_each(|addresses| self.group.replace_cluster(&addresses));
        }
        match self.application_check {
            Some(_) => self.ask_for_application(),
            None => self.calls.on_time(ambient::now()),
        }
        self.send_requests();
        self.locate_members(look_up);
        self.calls.wake_callers();
        Ok(has_requests || has_received)
    }

    fn receive(&mut self) -> io::Result<bool> {
        for count in 0..BURST {
            let receive =
                |socket: &S| ignore_transient(socket.try_receive_batch(&mut self.incoming)).transpose();
            let Some((length, datagram_bytes)) = self.sockets.find_map(receive).transpose()? else {
                return Ok(count > 0);
            };
            self.on_datagrams(length, datagram_bytes)?;
        }
        Ok(true)
    }

    fn on_datagrams(&mut self, length: usize, datagram_bytes: usize) -> io::Result<()> {
        let now = ambient::now();
        for datagram in self.incoming[..length].chunks_mut(datagram_bytes.max(1)) {
            let datagram = self.group.decrypt(datagram);
            let check = self.application_check.as_ref();
            if let Some(verdict) = check.and_then(|check| check.on_packet(&self.group.parse(datagram)?)) {
                verdict.map_err(|reason| io::Error::new(OTHER_APPLICATION, reason))?;
                self.application_check = None;
            }
            self.read_batcher
                .receive(&self.group, datagram, now, |packet| _ = self.calls.on_packet(packet, now));
            if let Some((locator, payload)) = self.locator.as_mut().zip(datagram.get(HEADER_BYTES..)) {
                locator.on_payload(payload, now);
            }
        }
        Ok(())
    }

    fn ask_for_application(&mut self) {
        let Some(check) = self.application_check.as_mut().filter(|_| self.calls.queue_deadline().is_some())
        else {
            return;
        };
        let is_repeated = check.ask_at.is_some();
        if let Some(request) = check.request(&self.group, ambient::now()) {
            self.calls.has_stalled |= is_repeated;
            for member in self.group.active().iter() {
                send(&self.sockets, &request, self.group.members()[member.index()]);
            }
        }
    }

    fn send_requests(&mut self) {
        while let Some(payloads) = self.calls.take_outgoing() {
            let send =
                |member: usize, datagram: &[u8]| send(&self.sockets, datagram, self.group.members()[member]);
            let now = ambient::now();
            for (member, payload) in payloads.iter() {
                if !self.read_batcher.try_buffer(member, payload, now) {
                    self.group.encode_payload(payload, &mut self.outgoing);
                    send(member, &self.outgoing);
                }
            }
            self.read_batcher.send(&self.group, now, send);
            self.calls.recycle(payloads);
        }
    }

    fn locate_members(&mut self, look_up: impl FnOnce(Vec<String>, &Lookups)) {
        let Some(locator) = &mut self.locator else { return };
        if std::mem::take(&mut self.calls.has_stalled) {
            locator.on_timeout();
        }
        if self.calls.has_written {
            locator.on_write(ambient::now());
        }
        let wire_hashes = locator.wire_hashes;
        let send = |to: SocketAddr, payload: &[u8]| {
            if let Some(hashes) = wire_hashes.filter(|_| !to.ip().is_unspecified()) {
                self.group.set_wire_hash(hashes[usize::from(to.is_ipv6())]);
            }
            self.group.encode_payload(payload, &mut self.outgoing);
            send(&self.sockets, &self.outgoing, to);
        };
        match locator.poll(ambient::now(), look_up, send) {
            Some(Relocation::SameCluster(addresses)) => {
                self.group.update_addresses(&addresses, &MemberAddresses::default())
            }
            Some(Relocation::OtherCluster(addresses)) => {
                self.calls.leave_cluster();
                self.group.replace_cluster(&addresses);
            }
            None => {}
        }
        self.calls.cluster_id = locator.cluster_id();
    }
}

fn send(sockets: &SocketSet<impl Transmit>, datagram: &[u8], to: SocketAddr) {
    // A failed send is treated as packet loss, which the retry timers handle.
    _ = sockets.send(datagram, to);
}
