//! Internal: the encoding of the kernel read cache's entries (L14).
//!
//! `bpf/src/read_cache.h` reads these entries as `struct elec_cache_entry`. Messages start with `struct elec_query_hdr` or `struct elec_response_hdr`.

use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

/// Length of a query's header: a descriptor (message kind, length and attempt number), the client ID and the request number.
pub const QUERY_HEADER_BYTES: usize = 24;
/// Length of a response's header: the descriptor, view, client ID and request number.
pub(crate) const RESPONSE_HEADER_BYTES: usize = 32;
/// The maximum length of a cached query.
pub const QUERY_BYTES_MAX: usize = 256;
/// The maximum length of a cached response, including its header. It fits the minimum MTU of IPv6.
pub const RESPONSE_BYTES_MAX: usize = 1280 - 40 - 8 - crate::abi::HEADER_BYTES;
/// The maximum length of a read batch, including the padding for its responses.
pub const BATCH_BYTES_MAX: usize = crate::abi::PAYLOAD_BYTES_MAX;
/// The two highest bits of a read batch's request number.
pub const BATCH_MARK: u64 = 1;
/// The `leader_epoch` of a response from the kernel. It tells the client that read batches are supported.
pub const FROM_KERNEL: u16 = 1;

/// The bits of the descriptor that identify a query. Bytes 4 and 5 hold the attempt number.
const DESCRIPTOR_MASK: u64 = 0xffff_0000_ffff_ffff;
/// The two highest bits of a cacheable read's request number.
const READ_MARK: u64 = 2;
/// Client timestamps count in units of 2^32 ns, or 4.3 s.
const CLIENT_TIME_SHIFT: u32 = 32;
const CLIENT_TIME_MASK: u64 = 0xff_ffff;

pub(crate) fn mix(hash: u64, word: u64) -> u64 {
    let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^ (hash >> 32)
}

/// Splits `bytes` into words, padding the last one with zeros.
fn words(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.chunks(8).map(|chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(word)
    })
}

/// Splits a message into its descriptor, request number and body.
fn split_header(message: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (head, rest) = message.split_at_checked(QUERY_HEADER_BYTES)?;
    let mut words = words(head);
    Some((words.next()?, words.last()?, rest))
}

/// The value of a client's sample that asks the program to store the fingerprint of the next request that it serves (F13).
pub(crate) const SAMPLE_WANTED: u64 = 1;

/// Returns a request's attempt number.
pub(crate) fn attempt(message: &[u8]) -> Option<u16> {
    message.first_chunk::<QUERY_HEADER_BYTES>().map(|head| u16::from_le_bytes([head[4], head[5]]))
}

/// Hashes a request's client ID and number, which all its attempts share. The result exceeds [`SAMPLE_WANTED`].
pub(crate) fn fingerprint(message: &[u8]) -> u64 {
    words(message).skip(1).take(2).fold(0, mix) | 2
}

/// The part of a request by which the cache looks it up.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query(Vec<u64>);

impl Query {
    /// Returns the query of a cacheable read. Retries are not cacheable, because the kernel's response may be undeliverable.
    pub fn of(message: &[u8]) -> Option<Self> {
        let (descriptor, request, query) = split_header(message)?;
        let is_cacheable =
            query.len() <= QUERY_BYTES_MAX && request >> 62 == READ_MARK && descriptor >> 32 & 0xffff <= 1;
        is_cacheable
            .then(|| Self(std::iter::once(descriptor & DESCRIPTOR_MASK).chain(words(query)).collect()))
    }

    /// Returns the query for the first attempt of a write at a follower. All writes of one kind share it, and
    /// get the same redirect.
    pub fn of_write(message: &[u8]) -> Option<Self> {
        let (descriptor, request, _) = split_header(message)?;
        (request >> 62 == 0 && descriptor >> 32 & 0xffff == 1)
            .then(|| Self(vec![descriptor & 0xffff | 1 << 63]))
    }

    /// Returns the query of a read or a write.
    pub fn of_any(message: &[u8]) -> Option<Self> {
        Self::of(message).or_else(|| Self::of_write(message))
    }

    /// Returns the hash that selects the query's slots.
    pub fn hash(&self, seed: u64) -> u64 {
        self.0.iter().fold(seed, |hash, word| mix(hash, *word))
    }
}

/// Returns the two candidate slots for `hash` in a table of `count` slots.
pub fn slots(hash: u64, count: u32) -> [u32; 2] {
    [hash, hash >> 32].map(|hash| hash as u32 & count.wrapping_sub(1))
}

/// A cached query with its response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheEntry {
    /// Hash of the query.
    pub hash: u64,
    /// Length of the response.
    pub bytes: u32,
    /// The query, followed by the response.
    pub words: Vec<u64>,
}

impl Hash for CacheEntry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.hash, self.bytes).hash(state);
    }
}

impl CacheEntry {
    /// Creates an entry. Returns `None` if the response is too short or too long.
    pub fn new(seed: u64, query: &Query, response: &[u8]) -> Option<Self> {
        let fits = (RESPONSE_HEADER_BYTES..=RESPONSE_BYTES_MAX).contains(&response.len());
        fits.then(|| Self {
            hash: query.hash(seed),
            bytes: response.len() as u32,
            words: query.0.iter().copied().chain(words(response)).collect(),
        })
    }

    /// Returns the response to `message`, or `None` if the message contains a different query.
    pub fn respond_to(&self, message: &[u8]) -> Option<Vec<u8>> {
        let Query(query) = Query::of_any(message)?;
        let response = self.words.strip_prefix(&query[..])?;
        let mut response: Vec<u8> = response.iter().flat_map(|word| word.to_le_bytes()).collect();
        response.truncate(self.bytes as usize);
        response.get_mut(16..RESPONSE_HEADER_BYTES)?.copy_from_slice(&message[8..QUERY_HEADER_BYTES]);
        Some(response)
    }
}

/// Several queries in one message, which is padded to the maximum total length of their responses.
#[derive(Copy, Clone, Debug)]
pub struct ReadBatch<'a>(&'a [u8]);

impl<'a> ReadBatch<'a> {
    /// Returns the batch if `message` is marked as one.
    pub fn of(message: &'a [u8]) -> Option<Self> {
        (split_header(message)?.1 >> 62 == BATCH_MARK).then_some(Self(message))
    }

    /// Returns the query header at `offset` with its body, padded to whole words.
    fn padded_at(bytes: &[u8], offset: usize) -> Option<&[u8]> {
        let length = u16::from_le_bytes(*bytes.get(offset + 2..)?.first_chunk()?);
        bytes.get(offset..offset + QUERY_HEADER_BYTES + usize::from(length).next_multiple_of(8))
    }

    /// Returns the query at `offset`, and the offset of the next one, if any. The first is at [`QUERY_HEADER_BYTES`].
    pub fn query_at(self, offset: usize) -> Option<(&'a [u8], Option<usize>)> {
        let queries = Self::padded_at(self.0, 0)?;
        let message = Self::padded_at(queries, offset)?;
        Some((message, Some(offset + message.len()).filter(|next| *next < queries.len())))
    }

    /// Appends one query's response to the batch's response, which starts empty. Returns `None` if the result
    /// is longer than the request.
    pub fn append_response(self, mut responses: Vec<u8>, response: &[u8]) -> Option<Vec<u8>> {
        if responses.is_empty() {
            let descriptor = u64::from(u16::from_le_bytes(*self.0.first_chunk()?)) + 1;
            responses = [&descriptor.to_le_bytes(), &[0; 8], &self.0[8..QUERY_HEADER_BYTES]].concat();
        }
        responses[8..16].copy_from_slice(&response[8..16]);
        responses.extend(response[..8].iter().chain(&response[RESPONSE_HEADER_BYTES..]));
        responses.resize(responses.len().next_multiple_of(8), 0);
        (responses.len() <= self.0.len()).then_some(responses)
    }
}

/// The hash of a client's address, as stored in the cache's allowlist.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct ClientHash(pub(crate) u64);

impl ClientHash {
    /// Hashes a client's address and port.
    pub fn new(seed: u64, from: SocketAddr) -> Self {
        let hash = match from.ip().to_canonical() {
            IpAddr::V4(ip) => mix(seed, u32::from_ne_bytes(ip.octets()).into()),
            IpAddr::V6(ip) => words(&ip.octets()).fold(seed, mix),
        };
        Self(mix(hash, from.port().to_be().into()))
    }

    /// Returns the client's index in an allowlist of `count` entries.
    pub fn index(self, count: u32) -> usize {
        self.0 as usize & count.wrapping_sub(1) as usize
    }

    /// Returns the allowlist entry that admits the client for 4 to 9 seconds from `now_ns`.
    pub fn word(self, now_ns: u64) -> u64 {
        self.0 & !CLIENT_TIME_MASK | (now_ns >> CLIENT_TIME_SHIFT) & CLIENT_TIME_MASK
    }

    /// Returns whether the allowlist entry `word` admits the client.
    pub fn is_known(self, word: u64, now_ns: u64) -> bool {
        let age = (now_ns >> CLIENT_TIME_SHIFT).wrapping_sub(word) & CLIENT_TIME_MASK;
        word != 0 && (word ^ self.0) & !CLIENT_TIME_MASK == 0 && age <= 1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn encode_query(attempt: u8, client: u8, request: u64, query: &[u8]) -> Vec<u8> {
        let head = [1, 0, query.len() as u8, 0, attempt, 0, 0, 0, client, 0, 0, 0, 0, 0, 0, 0];
        [&head[..], &request.to_le_bytes(), query].concat()
    }

    const READ: u64 = 1 << 63;

    #[test]
    fn cached_response_echoes_client_and_request() {
        let query = Query::of(&encode_query(1, 7, READ | 5, b"a question")).unwrap();
        let response = [&[2; 16][..], &[0; 16], b"the answer"].concat();
        let entry = CacheEntry::new(3, &query, &response).unwrap();
        let repeated = encode_query(0, 8, READ | 6, b"a question");
        assert_eq!(Query::of(&repeated).unwrap(), query);
        let mut expected = response;
        expected[16..32].copy_from_slice(&repeated[8..24]);
        assert_eq!(entry.respond_to(&repeated), Some(expected));
        for other in [&b"a questiom"[..], b"a question\0", b"a questio", b""] {
            assert_eq!(entry.respond_to(&encode_query(1, 7, READ | 5, other)), None, "{other:?}");
        }
    }

    #[test]
    fn every_query_byte_affects_the_slot() {
        const SLOTS: u32 = 256;
        for position in 0..24 {
            let slot = |key: u8| {
                let mut query = [7; 24];
                query[position] = key;
                let query = Query::of(&encode_query(1, 7, READ, &query)).unwrap();
                slots(query.hash(3), SLOTS)[0]
            };
            let taken: BTreeSet<_> = (0..128).map(slot).collect();
            assert!(taken.len() > 80, "byte {position}: {}", taken.len());
        }
    }

    #[test]
    fn writes_retries_and_long_queries_are_not_cacheable() {
        for request in [5, 1 << 62, READ | 1 << 62] {
            assert_eq!(Query::of(&encode_query(1, 7, request, b"x")), None);
        }
        assert_eq!(Query::of(&encode_query(2, 7, READ, b"x")), None, "a retry");
        assert_eq!(Query::of(&encode_query(1, 7, READ, &[0; QUERY_BYTES_MAX + 1])), None);
        assert_eq!(Query::of(&[0; QUERY_HEADER_BYTES - 1]), None);
    }

    #[test]
    fn allowlist_entry_expires() {
        let [a, b] = ["10.0.0.1:7", "10.0.0.1:8"].map(|from| ClientHash::new(1, from.parse().unwrap()));
        let unit = 1 << CLIENT_TIME_SHIFT;
        let word = a.word(5 * unit);
        let known = |now| a.is_known(word, now * unit);
        assert_eq!([4, 5, 6, 7, 100].map(known), [false, true, true, false, false]);
        assert!(!b.is_known(word, 5 * unit) && !a.is_known(0, 0));
        // These addresses must not collide for any seed.
        let similar =
            ["[2001:db8:0:1::5]:7", "[2001:db8:0:81:0:80:0:85]:7"].map(|from| from.parse().unwrap());
        assert!((0..100).all(|seed| ClientHash::new(seed, similar[0]) != ClientHash::new(seed, similar[1])));
    }
}
