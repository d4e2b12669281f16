//! Answers that a leader's kernel gives by itself (L14): which ones it has, and when they are no longer right.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Endpoint;
use crate::answers::{Answer, Caller, Question, places};
use crate::backend::Answering;

/// Lists of answers by what they rest on.
const GROUNDS: usize = 4096;

/// What an answer rests on.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Rests {
    /// On whatever has this number, until that changes.
    pub on: u64,
    /// Until this time, if it ends by itself.
    pub until: Option<u64>,
}

/// Appends the message that answers a question now, and tells what that rests on; `None`: it is not to be kept.
pub type Again<'a> = dyn FnMut(&[u8], &mut Vec<u8>) -> Option<Rests> + 'a;

/// What is in the kernel's table.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// By place; there are none until something is kept.
    kept: Vec<Option<Kept>>,
    /// How many are kept.
    len: usize,
    /// Places, by what they rest on.
    by_ground: Vec<Vec<u32>>,
    /// When answers end, and their places.
    ends: BTreeSet<(u64, u32)>,
    until: u64,
}

/// An answer, and what it rests on.
#[derive(Debug)]
struct Kept {
    /// The message that asked.
    asked: Vec<u8>,
    rests: Rests,
}

/// The answers that the kernel gives by itself; from [`Endpoint::answers`].
///
/// A client's question that was answered once is answered again before the process hears of it, in the question's own packet, while
/// this endpoint leads and [`Self::allow_until`] says so. Keeping the answers right is the caller's: whatever changes one is said here
/// ([`Self::changed`], [`Self::pass_time`]) before anybody is told of the change. Each opening of the gate begins without any.
///
/// Only those are answered who asked this process lately ([`Self::admit`]): what a firewall keeps from it gets no answer.
///
/// A question is a message that begins with `struct elec_ask` of `bpf/src/abi/wire.h`, its answer with `struct elec_told`. A
/// [row](crate::answers::Row) of questions is answered if all of them are; otherwise it comes to the process whole.
///
/// While this endpoint follows, what is kept for a write is the answer to all writes: it tells who leads.
pub struct Answers<'a> {
    table: &'a mut Table,
    memory: &'a mut dyn Answering,
}

impl Endpoint {
    /// The answers that the kernel gives by itself; `None` where it gives none ([`crate::config::EndpointConfig::answers`]).
    pub fn answers(&mut self) -> Option<Answers<'_>> {
        let memory = self.path.answering()?;
        Some(Answers { table: &mut self.answers, memory })
    }
}

impl Answers<'_> {
    /// Until when the kernel may answer: nobody else leads before. `until_ns` is a time of [`Endpoint::now_ns`], and `slept_ns` what
    /// [`Endpoint::slept_ns`] said when that time was known to be right.
    pub fn allow_until(&mut self, until_ns: u64, slept_ns: u64) {
        let until = if until_ns == 0 { 0 } else { until_ns + slept_ns.saturating_sub(1 << 62) };
        if until != self.table.until {
            self.table.until = until;
            self.memory.allow_until(until);
        }
    }

    /// Whether the kernel has answered anything since this was asked last.
    pub fn were_given(&mut self) -> bool {
        self.memory.take_answered()
    }

    /// How many are kept.
    pub fn len(&self) -> usize {
        self.table.len
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.table.len == 0
    }

    /// Whoever asks from there is answered by the kernel, too, for some seconds.
    pub fn admit(&mut self, from: SocketAddr) {
        let caller = Caller::new(self.memory.seed(), from);
        self.memory.admit(caller);
    }

    /// Keeps the answer to a question. Of those that have no other place one makes room that nobody has asked for since it was looked
    /// at last; if there is none, the next one will. Whether the table was too crowded to give it a place of its own or a free one.
    pub fn keep(&mut self, asked: &[u8], told: &[u8], rests: Rests) -> bool {
        let Some(question) = Question::of_any(asked) else { return false };
        let Some(answer) = Answer::new(self.memory.seed(), &question, told) else { return false };
        self.table.make_room(self.memory.places());
        let both = places(answer.hash, self.memory.places());
        let holds = |place: &u32| {
            let kept = &self.table.kept[*place as usize];
            kept.as_ref().is_some_and(|kept| Question::of_any(&kept.asked).as_ref() == Some(&question))
        };
        let is_free = |place: &u32| self.table.kept[*place as usize].is_none();
        let easy = both.into_iter().find(holds).or_else(|| both.into_iter().find(is_free));
        if let Some(place) = easy.or_else(|| both.into_iter().find(|place| !self.memory.take_used(*place))) {
            self.table.forget(place);
            self.memory.write(place, &answer);
            self.table.insert(place, Kept { asked: asked.to_vec(), rests });
        }
        easy.is_none()
    }

    /// What has this number has changed: answers that rest on it and were asked for since they were written are written anew, the
    /// others are forgotten.
    pub fn changed(&mut self, number: u64, again: &mut Again<'_>) {
        let Some(places) = self.table.by_ground.get_mut(number as usize % GROUNDS) else { return };
        for place in std::mem::take(places) {
            let Some(kept) = self.table.take(place) else { continue };
            if kept.rests.on != number {
                self.table.insert(place, kept);
                continue;
            }
            let (asked, mut told) = (kept.asked, Vec::new());
            let rests = if self.memory.take_used(place) { again(&asked, &mut told) } else { None };
            let question = Question::of_any(&asked).filter(|_| rests.is_some());
            let answer = question.and_then(|question| Answer::new(self.memory.seed(), &question, &told));
            match (rests, answer) {
                (Some(rests), Some(answer)) => {
                    self.memory.write(place, &answer);
                    self.table.insert(place, Kept { asked, rests });
                }
                _ => self.memory.clear(place),
            }
        }
    }

    /// Whether there are answers that end.
    pub fn end_sometime(&self) -> bool {
        !self.table.ends.is_empty()
    }

    /// It is `now`: answers that end by then are forgotten.
    pub fn pass_time(&mut self, now: u64) {
        while let Some((_, place)) = self.table.ends.first().copied().filter(|(end, _)| *end <= now) {
            self.table.forget(place);
            self.memory.clear(place);
        }
    }

    /// Forgets all of them.
    pub fn clear(&mut self) {
        if self.is_empty() {
            return;
        }
        for place in 0..self.memory.places() {
            if self.table.take(place).is_some() {
                self.memory.clear(place);
            }
        }
        self.table.by_ground.iter_mut().for_each(Vec::clear);
    }
}

impl Table {
    fn make_room(&mut self, places: u32) {
        if self.kept.is_empty() {
            self.kept.resize_with(places as usize, || None);
            self.by_ground.resize(GROUNDS, Vec::new());
        }
    }

    fn insert(&mut self, place: u32, kept: Kept) {
        self.by_ground[kept.rests.on as usize % GROUNDS].push(place);
        if let Some(until) = kept.rests.until {
            self.ends.insert((until, place));
        }
        self.len += 1;
        self.kept[place as usize] = Some(kept);
    }

    /// What is in a place, which stays in the list of what it rests on.
    fn take(&mut self, place: u32) -> Option<Kept> {
        let kept = self.kept.get_mut(place as usize)?.take()?;
        self.len -= 1;
        if let Some(until) = kept.rests.until {
            self.ends.remove(&(until, place));
        }
        Some(kept)
    }

    fn forget(&mut self, place: u32) {
        if let Some(kept) = self.take(place) {
            self.by_ground[kept.rests.on as usize % GROUNDS].retain(|of| *of != place);
        }
    }
}
