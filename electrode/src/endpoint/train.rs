//! Prepares that leave as one packet, which the device cuts apart (UDP_SEGMENT; F12). The stack, the program that makes copies and every
//! virtual cable carry it once; on a wire each is a datagram of its own.
//!
//! A device cuts into equal lengths, so the shorter ones are filled up. Which length that is, is known when the last one has come:
//! until then they wait here.

use std::collections::BTreeMap;
use std::ops::Range;

use zerocopy::IntoBytes;

use super::{Endpoint, Round};
use crate::abi::{FLAG_ACK_LATER, FLAG_FILLED, HEADER_BYTES, Header, JUMBO_MTU, TRAIN_MAX};
use crate::config::{Backend, Hook, UdpSend};
use crate::net::socket::JOINED_BYTES_MAX;
use crate::types::{OpNumber, ReplicaSet};

/// Of a datagram at most this part means nothing.
const FILLED_PART: usize = 4;
static FILLING: [u8; JUMBO_MTU / FILLED_PART] = [0; _];

/// A header and its payload.
pub(super) type Datagram<'a> = (Header, &'a [u8]);

/// Of their payloads.
pub(super) fn longest(datagrams: &[Datagram<'_>]) -> usize {
    datagrams.iter().map(|(_, payload)| payload.len()).max().unwrap_or(0)
}

/// One datagram, or those of a train, in the socket's arena.
pub(super) struct Packet {
    pub all: Range<usize>,
    /// Length of each but the last.
    pub each: usize,
    pub last: Range<usize>,
}

/// One Prepare of a train.
#[derive(Debug)]
struct Car {
    round: Round,
    header: Header,
    payload: Range<usize>,
}

/// The Prepares that wait for more, and what became of those before them.
#[derive(Debug, Default)]
pub(super) struct Train {
    is_on: bool,
    cars: Vec<Car>,
    payloads: Vec<u8>,
    /// Rounds that carriers take with the next flush, each behind the first round of its train.
    carried: Vec<(OpNumber, OpNumber)>,
    /// Who has missed them, until that is told.
    pub missed: BTreeMap<OpNumber, ReplicaSet>,
}

impl Train {
    fn longest(&self) -> usize {
        self.cars.iter().map(|car| car.payload.len()).max().unwrap_or(0)
    }

    /// Whether a round with such a payload can be the next one. The last one may be as short as it likes.
    fn takes(&self, round: &Round, bytes: usize) -> bool {
        let Some(Car { round: before, .. }) = self.cars.last() else { return true };
        let each = HEADER_BYTES + self.longest().max(bytes);
        (before.last.next(), before.targets) == (round.first, round.targets)
            && self.cars.len() < TRAIN_MAX.min(JOINED_BYTES_MAX / each)
            && self.cars.iter().all(|car| each - HEADER_BYTES - car.payload.len() <= each / FILLED_PART)
    }
}

impl Endpoint {
    /// Returns whether this endpoint handles GSO batches of Prepares as fast as single ones. Only generic XDP
    /// does not, because it cannot see segment boundaries. The leader needs this for
    /// [`Endpoint::send_trains`].
    #[doc(alias = "GSO", alias = "GRO")]
    pub fn takes_trains(&self) -> bool {
        self.choice.hook != Hook::XdpGeneric.name()
    }

    /// Enables or disables GSO: Prepares of similar length that are queued together are sent as one packet,
    /// which the device segments. A batch costs little more than one Prepare.
    ///
    /// Enable it only if all followers [support it](Endpoint::takes_trains). Others, including those at
    /// version 0.1.0, may lose Prepares of a batch, which must then be [resent](Endpoint::resend).
    #[doc(alias = "GSO")]
    pub fn send_trains(&mut self, on: bool) {
        self.train.is_on = on && self.config.backend != Backend::Udp(UdpSend::Sendto);
    }

    /// Keeps a Prepare for the train, if it may be part of one.
    pub(super) fn board_train(&mut self, round: &Round, header: Header, payload: &[u8]) -> bool {
        // Only the last of a train is acknowledged.
        if !self.train.is_on || round.independent || payload.len() > self.payload_bytes_whole() {
            return false;
        }
        if !self.train.takes(round, payload.len()) {
            self.queue_train();
        }
        let Train { cars, payloads, .. } = &mut self.train;
        cars.push(Car { round: *round, header, payload: payloads.len()..payloads.len() + payload.len() });
        payloads.extend_from_slice(payload);
        true
    }

    /// Queues what waits: before anything else is, so that all leaves in its order.
    #[inline]
    pub(super) fn queue_train(&mut self) {
        if self.train.cars.is_empty() {
            return;
        }
        let mut train = std::mem::take(&mut self.train);
        let prepares: [Datagram<'_>; TRAIN_MAX] = std::array::from_fn(|nth| {
            let car = train.cars.get(nth).unwrap_or(&train.cars[0]);
            (car.header, &train.payloads[car.payload.clone()])
        });
        // The way may have become narrower since they came.
        let together = if train.longest() <= self.payload_bytes_whole() { TRAIN_MAX } else { 1 };
        for (cars, prepares) in train.cars.chunks(together).zip(prepares.chunks(together)) {
            let (first, last) = (cars[0].round, cars[cars.len() - 1].round.last);
            if self.queue_prepares(&Round { last, ..first }, &prepares[..cars.len()]) && cars.len() > 1 {
                train.carried.extend(cars.iter().map(|car| (first.last, car.round.last)));
            }
        }
        train.cars.clear();
        train.payloads.clear();
        self.train = train;
    }

    /// L7, after a flush: the program notes in a train's first round who has missed it, which holds for all.
    pub(super) fn note_missed_trains(&mut self) {
        let Train { carried, missed, .. } = &mut self.train;
        let mut peers = ReplicaSet::EMPTY;
        for (first, op) in carried.drain(..) {
            if op == first {
                peers = self.path.take_missed(first);
            }
            if !peers.is_empty() {
                missed.insert(op, peers);
            }
        }
        // Of a caller who never asks.
        while missed.len() > self.config.quorum_window as usize {
            missed.pop_first();
        }
    }

    /// Stages one datagram, or those of a train, for these targets, and counts them as sent.
    pub(super) fn stage_packet(&mut self, datagrams: &[Datagram<'_>], targets: ReplicaSet) -> Packet {
        let (longest, mut start, mut last) = (longest(datagrams), None, 0..0);
        for (nth, (header, payload)) in (1..).zip(datagrams) {
            let mut header = Header { targets: targets.mask().into(), ..*header };
            let mut filling = &FILLING[..0];
            if nth < datagrams.len() {
                filling = &FILLING[..longest - payload.len()];
                header.flags |= FLAG_ACK_LATER | if filling.is_empty() { 0 } else { FLAG_FILLED };
            }
            last = self.socket.stage(&[header.as_bytes(), payload, filling]);
            start.get_or_insert(last.start);
            self.note_sent(&header, targets);
        }
        Packet { all: start.unwrap_or(0)..last.end, each: HEADER_BYTES + longest, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::EndpointConfig;
    use crate::types::{ReplicaId, View};

    #[test]
    fn a_group_of_one_keeps_nothing_of_its_trains() {
        let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut config = EndpointConfig::new(vec![free], ReplicaId(0));
        config.backend = Backend::Udp(UdpSend::Mmsg);
        let mut alone = Endpoint::open(config).unwrap();
        alone.gate().lead(View(0), OpNumber(0)).unwrap();
        alone.send_trains(true);
        for op in (1..=3).map(OpNumber) {
            alone.elec_broadcast(&Round::majority(1, ReplicaId(0), op..=op, OpNumber(0)), b"op").unwrap();
        }
        assert_eq!(alone.train.cars.len(), 3);
        alone.flush().unwrap();
        assert!(alone.train.cars.is_empty() && alone.train.carried.is_empty());
    }
}
