//! Key reservations, which make contending script rounds run in order of arrival.
//!
//! A *round* is one optimistic execution: a replica's Redis front end reads keys, runs scripts on the copies
//! and commits the writes. Without reservations, the replica closest to the leader would win every conflict.
//!
//! Reservations are advisory: plain writes ignore them, and a commit's safety depends only on its watched
//! keys. The limits below affect replicated state, so they must be the same on all replicas.

use std::io::{self, Read, Write};

use electrode_replica::RestoreError;

use super::Reserve;
use crate::image_fields::{NUMBER_BYTES, read_length, read_number, write_number};

/// The most queued rounds. Further rounds proceed without waiting.
const ROUNDS_MAX: usize = 256;
/// The most keys that a round reserves. Its other keys are only watched.
pub const KEYS_MAX: usize = 128;

#[derive(Clone, Debug)]
struct Reservation {
    round: u64,
    until_ms: u64,
    /// The hashes of the reserved keys, sorted.
    keys: Vec<u64>,
}

impl Reservation {
    fn covers(&self, key: u64) -> bool {
        self.keys.binary_search(&key).is_ok()
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.keys.iter().any(|key| other.covers(*key))
    }
}

/// The reservation queue, oldest first. A round waits only for older ones, so there is no deadlock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reservations(Vec<Reservation>);

impl Reservations {
    /// Queues a round or renews its lease. Returns `Ok` if the round may run, with whether it must release a
    /// reservation later. Otherwise returns `Err` with the number of rounds ahead of it.
    pub(crate) fn request(
        &mut self,
        round: u64,
        reserve: Reserve,
        until_ms: u64,
        keys: impl Iterator<Item = u64>,
    ) -> Result<bool, usize> {
        let mut new = Reservation { round, until_ms, keys: keys.take(KEYS_MAX).collect() };
        new.keys.sort_unstable();
        if reserve == Reserve::Preempt {
            self.0.retain(|other| !other.overlaps(&new));
        }
        let position = self.0.iter().position(|other| other.round == round);
        let ahead =
            self.0[..position.unwrap_or(self.0.len())].iter().filter(|other| other.overlaps(&new)).count();
        match position {
            Some(position) => self.0[position] = new,
            None if ahead == 0 && reserve == Reserve::IfContended => return Ok(false),
            None if self.0.len() == ROUNDS_MAX => return Ok(true),
            None => self.0.push(new),
        }
        if ahead == 0 { Ok(true) } else { Err(ahead) }
    }

    pub(crate) fn release(&mut self, round: u64) {
        self.0.retain(|reservation| reservation.round != round);
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|reservation| reservation.until_ms > now_ms);
    }

    pub(crate) fn cover_any(&self, keys: impl Iterator<Item = u64>) -> bool {
        keys.take(KEYS_MAX).any(|key| self.0.iter().any(|reservation| reservation.covers(key)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the encoded size in a snapshot.
    pub(crate) fn image_bytes(&self) -> usize {
        NUMBER_BYTES * (1 + self.0.iter().map(|reservation| 3 + reservation.keys.len()).sum::<usize>())
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        write_number(out, self.0.len() as u64)?;
        for Reservation { round, until_ms, keys } in &self.0 {
            for number in [*round, *until_ms, keys.len() as u64].iter().chain(keys) {
                write_number(out, *number)?;
            }
        }
        Ok(())
    }

    pub(crate) fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let mut all = Vec::new();
        for _ in 0..read_length(image, ROUNDS_MAX)? {
            let (round, until_ms) = (read_number(image)?, read_number(image)?);
            let keys = (0..read_length(image, KEYS_MAX)?).map(|_| read_number(image));
            all.push(Reservation { round, until_ms, keys: keys.collect::<io::Result<_>>()? });
        }
        Ok(Self(all))
    }
}
