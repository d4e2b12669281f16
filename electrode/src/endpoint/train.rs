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
    /// Whether this endpoint takes a train of Prepares as fast as single ones: all do but those at generic XDP, which cannot tell where one
    /// Prepare ends. That is for its leader to know ([`Endpoint::send_trains`]).
    pub fn takes_trains(&self) -> bool {
        self.choice.hook != Hook::XdpGeneric.name()
    }

    /// From now on, or no longer, Prepares of about one length that are queued together leave as one packet, which the device cuts
    /// apart: several cost little more than one. Only for followers that all [take them](Endpoint::takes_trains): others, and those of the
    /// first release, may lose Prepares of a train, which then have to be [sent again](Endpoint::resend).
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
        if train.cars.len() > 1 && train.longest() <= self.payload_bytes_whole() {
            self.queue_cars(&mut train);
        } else {
            for Car { round, header, payload } in &train.cars {
                self.queue_prepare(round, *header, &train.payloads[payload.clone()]);
            }
        }
        train.cars.clear();
        train.payloads.clear();
        self.train = train;
    }

    /// As a single Prepare: by one carrier, and to each whom that does not reach.
    fn queue_cars(&mut self, train: &mut Train) {
        let (count, first) = (train.cars.len(), train.cars[0].round);
        let mut singly = first.targets.intersection(self.config.peers());
        let mut last = [0..0, 0..0];
        if let Some((to, reached)) = self.carrier_for(singly, train.longest()) {
            let staged = self.stage_cars(train, reached);
            self.socket.queue_train(&staged[..count], to);
            self.carriers.send_along(count - 1);
            train.cars.iter().for_each(|car| self.note_carried(&car.header, reached));
            train.carried.extend(train.cars.iter().map(|car| (first.last, car.round.last)));
            (singly, last[0]) = (singly.difference(reached), staged[count - 1].clone());
        }
        if !singly.is_empty() {
            let staged = self.stage_cars(train, singly);
            for peer in singly.iter() {
                self.socket.queue_train(&staged[..count], self.config.members[peer.index()]);
            }
            self.refusals.ask(singly);
            train.cars.iter().for_each(|car| self.note_sent(&car.header, singly));
            last[1] = staged[count - 1].clone();
        }
        self.join_burst(&Round { last: train.cars[count - 1].round.last, ..first }, count, last);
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

    /// Their datagrams, which name these targets.
    fn stage_cars(&mut self, train: &Train, targets: ReplicaSet) -> [Range<usize>; TRAIN_MAX] {
        let (longest, last) = (train.longest(), train.cars.len() - 1);
        std::array::from_fn(|nth| {
            let Some(car) = train.cars.get(nth) else { return 0..0 };
            let filling = &FILLING[..if nth < last { longest - car.payload.len() } else { 0 }];
            let flags = if nth < last { FLAG_ACK_LATER } else { 0 }
                | if filling.is_empty() { 0 } else { FLAG_FILLED };
            let header = Header { flags, targets: targets.mask().into(), ..car.header };
            self.socket.stage(&[header.as_bytes(), &train.payloads[car.payload.clone()], filling])
        })
    }
}
