//! Inner part: questions that a leader's kernel answers by itself (L14), as words of its table.
//!
//! `bpf/src/answer.h` reads what is written here; the layout is `struct elec_answer`, that of the messages `struct elec_ask` and
//! `struct elec_told`.

use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

/// What stands before a question: what it is about, who asks, and which of his requests it is.
pub const ASK_BYTES: usize = 24;
/// What stands before an answer: what it is about, the view, who asked, and which of his requests it was.
pub const TOLD_BYTES: usize = 32;
/// Longest question that is kept.
pub const QUESTION_BYTES_MAX: usize = 256;
/// Longest answer that is kept, with what stands before it: it passes every network.
pub const ANSWER_BYTES_MAX: usize = 1280 - 40 - 8 - crate::abi::HEADER_BYTES;
/// Longest row of questions, with the room for its answers.
pub const ROW_BYTES_MAX: usize = crate::abi::PAYLOAD_BYTES_MAX;
/// The two highest bits of a row's `request`.
pub const ROW_MARK: u64 = 1;
/// The `leader_epoch` of what a kernel answers: whoever sees it may send rows.
pub const TOLD_BY_KERNEL: u16 = 1;

/// What counts of the first word: not the fifth and sixth byte, which say which copy of the question it is.
const ABOUT: u64 = 0xffff_0000_ffff_ffff;
/// The two highest bits of a request that may be answered so.
const MARK: u64 = 2;
/// Where the times of callers have their unit: 4.3 s.
const CALLER_SHIFT: u32 = 32;
const CALLER_TIME: u64 = 0xff_ffff;

fn mix(hash: u64, word: u64) -> u64 {
    let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ (hash >> 32)
}

/// The words of bytes, the last one filled up with zeros.
fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.chunks(8).map(|chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(word)
    })
}

/// `about` and `request` of the `elec_ask` that a message begins with, and what follows it.
fn head(message: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (head, rest) = message.split_at_checked(ASK_BYTES)?;
    let mut words = words(head);
    Some((words.next()?, words.last()?, rest))
}

/// What tells a question from others.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question(Vec<u64>);

impl Question {
    /// That of a message, if it may be answered so: the first copy of a question. An answer to that may have found no way.
    pub fn of(message: &[u8]) -> Option<Self> {
        let (about, request, question) = head(message)?;
        let may = question.len() <= QUESTION_BYTES_MAX && request >> 62 == MARK && about >> 32 & 0xffff <= 1;
        may.then(|| Self(std::iter::once(about & ABOUT).chain(words(question)).collect()))
    }

    /// That of the first copy of a write at a follower, which is the same for all of one kind: who leads?
    pub fn of_write(message: &[u8]) -> Option<Self> {
        let (about, request, _) = head(message)?;
        (request >> 62 == 0 && about >> 32 & 0xffff == 1).then(|| Self(vec![about & 0xffff | 1 << 63]))
    }

    /// Either of the two.
    pub fn of_any(message: &[u8]) -> Option<Self> {
        Self::of(message).or_else(|| Self::of_write(message))
    }

    /// Its hash, from which its places follow.
    pub fn hash(&self, seed: u64) -> u64 {
        self.0.iter().fold(seed, |hash, word| mix(hash, *word))
    }
}

/// The two places in which the answer to a question may be.
pub fn places(hash: u64, count: u32) -> [u32; 2] {
    [hash, hash >> 32].map(|hash| hash as u32 & count.wrapping_sub(1))
}

/// A question with its answer, as the table holds them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Of the question.
    pub hash: u64,
    /// Of the answer.
    pub bytes: u32,
    /// Question, then answer.
    pub words: Vec<u64>,
}

impl Hash for Answer {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.hash, self.bytes).hash(state);
    }
}

impl Answer {
    /// `told` is the message that answers the question.
    pub fn new(seed: u64, question: &Question, told: &[u8]) -> Option<Self> {
        let fits = (TOLD_BYTES..=ANSWER_BYTES_MAX).contains(&told.len());
        fits.then(|| Self {
            hash: question.hash(seed),
            bytes: told.len() as u32,
            words: question.0.iter().copied().chain(words(told)).collect(),
        })
    }

    /// The message that answers `message`, which asks this question; `None` if it asks another one.
    pub fn to(&self, message: &[u8]) -> Option<Vec<u8>> {
        let Question(question) = Question::of_any(message)?;
        let told = self.words.strip_prefix(&question[..])?;
        let mut told: Vec<u8> = told.iter().flat_map(|word| word.to_le_bytes()).collect();
        told.truncate(self.bytes as usize);
        told.get_mut(16..TOLD_BYTES)?.copy_from_slice(&message[8..ASK_BYTES]);
        Some(told)
    }
}

/// Several questions in one message, which is as long as their answers may be together.
#[derive(Copy, Clone, Debug)]
pub struct Row<'a>(&'a [u8]);

impl<'a> Row<'a> {
    /// That of a message, if it says that it is one.
    pub fn of(message: &'a [u8]) -> Option<Self> {
        (head(message)?.1 >> 62 == ROW_MARK).then_some(Self(message))
    }

    /// What begins with an `elec_ask` at this offset, filled up to whole words.
    fn whole_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
        let length = u16::from_le_bytes(*bytes.get(at + 2..)?.first_chunk()?);
        bytes.get(at..at + ASK_BYTES + usize::from(length).next_multiple_of(8))
    }

    /// The message that asks the question at this offset, and the offset of the next one, if any. The first is at [`ASK_BYTES`].
    pub fn question_at(self, at: usize) -> Option<(&'a [u8], Option<usize>)> {
        let questions = Self::whole_at(self.0, 0)?;
        let message = Self::whole_at(questions, at)?;
        Some((message, Some(at + message.len()).filter(|next| *next < questions.len())))
    }

    /// `so_far`, which begins empty, with the answer that the next question would get alone; `None` if there is no room for it.
    pub fn answered(self, mut so_far: Vec<u8>, told: &[u8]) -> Option<Vec<u8>> {
        if so_far.is_empty() {
            let about = u64::from(u16::from_le_bytes(*self.0.first_chunk()?)) + 1;
            so_far = [&about.to_le_bytes(), &[0; 8], &self.0[8..ASK_BYTES]].concat();
        }
        so_far[8..16].copy_from_slice(&told[8..16]);
        so_far.extend(told[..8].iter().chain(&told[TOLD_BYTES..]));
        so_far.resize(so_far.len().next_multiple_of(8), 0);
        (so_far.len() <= self.0.len()).then_some(so_far)
    }
}

/// Somebody who asks: his place among the callers, and his hash.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Caller(u64);

impl Caller {
    /// Whoever has this address and port.
    pub fn new(seed: u64, from: SocketAddr) -> Self {
        let hash = match from.ip().to_canonical() {
            IpAddr::V4(ip) => mix(seed, u32::from_ne_bytes(ip.octets()).into()),
            IpAddr::V6(ip) => words(&ip.octets()).fold(seed, mix),
        };
        Self(mix(hash, from.port().to_be().into()))
    }

    /// Where his word is, among so many.
    pub fn index(self, count: u32) -> usize {
        self.0 as usize & count.wrapping_sub(1) as usize
    }

    /// The word that has him known from `now_ns` on, for 4 to 9 seconds.
    pub fn word(self, now_ns: u64) -> u64 {
        self.0 & !CALLER_TIME | (now_ns >> CALLER_SHIFT) & CALLER_TIME
    }

    /// Whether he is known by this word.
    pub fn is_known(self, word: u64, now_ns: u64) -> bool {
        let age = (now_ns >> CALLER_SHIFT).wrapping_sub(word) & CALLER_TIME;
        word != 0 && (word ^ self.0) & !CALLER_TIME == 0 && age <= 1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn ask(attempt: u8, client: u8, request: u64, question: &[u8]) -> Vec<u8> {
        let head = [1, 0, question.len() as u8, 0, attempt, 0, 0, 0, client, 0, 0, 0, 0, 0, 0, 0];
        [&head[..], &request.to_le_bytes(), question].concat()
    }

    const READ: u64 = 1 << 63;

    #[test]
    fn whoever_asks_the_same_gets_the_answer_in_his_name() {
        let question = Question::of(&ask(1, 7, READ | 5, b"a question")).unwrap();
        let told = [&[2; 16][..], &[0; 16], b"the answer"].concat();
        let answer = Answer::new(3, &question, &told).unwrap();
        let again = ask(0, 8, READ | 6, b"a question");
        assert_eq!(Question::of(&again).unwrap(), question);
        let mut expected = told;
        expected[16..32].copy_from_slice(&again[8..24]);
        assert_eq!(answer.to(&again), Some(expected));
        for other in [&b"a questiom"[..], b"a question\0", b"a questio", b""] {
            assert_eq!(answer.to(&ask(1, 7, READ | 5, other)), None, "{other:?}");
        }
    }

    /// Whatever tells them apart.
    #[test]
    fn questions_spread_over_the_places() {
        const PLACES: u32 = 256;
        for differs in 0..24 {
            let place = |key: u8| {
                let mut question = [7; 24];
                question[differs] = key;
                let question = Question::of(&ask(1, 7, READ, &question)).unwrap();
                places(question.hash(3), PLACES)[0]
            };
            let taken: BTreeSet<_> = (0..128).map(place).collect();
            assert!(taken.len() > 80, "byte {differs}: {}", taken.len());
        }
    }

    #[test]
    fn what_writes_is_no_question() {
        for request in [5, 1 << 62, READ | 1 << 62] {
            assert_eq!(Question::of(&ask(1, 7, request, b"x")), None);
        }
        assert_eq!(Question::of(&ask(2, 7, READ, b"x")), None, "asked again");
        assert_eq!(Question::of(&ask(1, 7, READ, &[0; QUESTION_BYTES_MAX + 1])), None);
        assert_eq!(Question::of(&[0; ASK_BYTES - 1]), None);
    }

    #[test]
    fn a_caller_is_known_for_a_while() {
        let [a, b] = ["10.0.0.1:7", "10.0.0.1:8"].map(|from| Caller::new(1, from.parse().unwrap()));
        let unit = 1 << CALLER_SHIFT;
        let word = a.word(5 * unit);
        let known = |now| a.is_known(word, now * unit);
        assert_eq!([4, 5, 6, 7, 100].map(known), [false, true, true, false, false]);
        assert!(!b.is_known(word, 5 * unit) && !a.is_known(0, 0));
        // Whatever the seed is, no two are one.
        let twins = ["[2001:db8:0:1::5]:7", "[2001:db8:0:81:0:80:0:85]:7"].map(|from| from.parse().unwrap());
        assert!((0..100).all(|seed| Caller::new(seed, twins[0]) != Caller::new(seed, twins[1])));
    }
}
