//! Generates one session's requests and predicts their responses.
//!
//! A session's keys start with its ID, so no other session writes them, and each of its values is unique. The
//! model therefore detects misrouted responses, stale reads and lost writes.

use super::Keys;
use crate::{COMMAND_HEADER_BYTES, Command, Outcome};

/// The default number of keys per session.
const KEYS: usize = 4;
const KEY_BYTES: usize = 9;
/// The default mix has one GET per this many requests.
const GET_EVERY: u64 = 8;
/// The default mix has one DEL per this many requests.
const DELETE_EVERY: u64 = 64;

/// Bytes of a command besides the value.
pub const COMMAND_OVERHEAD_BYTES: usize = COMMAND_HEADER_BYTES + KEY_BYTES;

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Request {
    Set { key: usize, counter: u64 },
    Get { key: usize },
    Delete { key: usize },
}

/// The model of one session.
#[derive(Debug)]
pub struct Model {
    id: u64,
    counter: u64,
    pending: Request,
    /// For each key, the request counter of the write that set its value, or `None` if the key is absent.
    keys: Vec<Option<u64>>,
    /// The distribution, if keys are drawn at random rather than round-robin.
    distribution: Option<(Keys, fastrand::Rng)>,
    value: Vec<u8>,
    keys_verified: usize,
    /// The percentage of reads, or `None` for the default mix.
    reads: Option<u8>,
    /// A buffer for the key. Its last byte holds the key's index, or its last four if keys are drawn at random.
    name: Vec<u8>,
}

impl Model {
    /// Creates the model of a session whose keys do not exist yet.
    pub fn new(id: u64, payload_bytes: usize) -> Self {
        Self {
            id,
            counter: 0,
            pending: Request::Get { key: 0 },
            keys: vec![None; KEYS],
            distribution: None,
            value: vec![0; payload_bytes],
            keys_verified: 0,
            reads: None,
            name: [&id.to_le_bytes()[..], b"0"].concat(),
        }
    }

    /// Uses printable keys that start with `prefix`.
    pub fn with_prefix(self, prefix: &str) -> Self {
        let name = format!("{prefix}{:016x}:0", self.id).into_bytes();
        Self { name, ..self }
    }

    /// Returns the session's keys.
    pub fn names(mut self) -> impl Iterator<Item = Vec<u8>> {
        (0..KEYS).map(move |key| self.name(key).to_vec())
    }

    fn name(&mut self, key: usize) -> &[u8] {
        if let (Some(_), Some(last)) = (&self.distribution, self.name.last_chunk_mut()) {
            *last = (key as u32).to_le_bytes();
        } else if let Some(last) = self.name.last_mut() {
            *last = b'0' + key as u8;
        }
        &self.name
    }

    /// Sets the percentage of reads. All other requests are then SETs.
    pub fn with_reads(self, reads: Option<u8>) -> Self {
        Self { reads, ..self }
    }

    /// Sets the key distribution. The session writes each key once, and then draws keys at random.
    pub fn with_keys(mut self, keys: Option<Keys>) -> Self {
        if let Some(keys) = keys {
            self.keys = vec![None; keys.count as usize];
            self.distribution = Some((keys, fastrand::Rng::with_seed(self.id)));
            self.name.extend([0; 3]);
        }
        self
    }

    /// Appends the next command.
    pub fn next(&mut self, command: &mut Vec<u8>) {
        self.counter += 1;
        let counter = self.counter;
        let count = self.keys.len() as u64;
        let drawn = self.distribution.as_mut().filter(|_| counter > count).map(|(keys, rng)| keys.draw(rng));
        let key = |n: u64| drawn.unwrap_or((n % count) as usize);
        self.pending = if counter <= count {
            // Populate the keys first.
            Request::Set { key: key(counter), counter }
        } else if let Some(percent) = self.reads {
            let reads = |requests: u64| requests * u64::from(percent) / 100;
            let is_read = reads(counter) > reads(counter - 1);
            // Count reads and writes separately. With a shared count, some keys would only be read and others only written.
            match is_read {
                true => Request::Get { key: key(reads(counter)) },
                false => Request::Set { key: key(counter - reads(counter)), counter },
            }
        } else if counter.is_multiple_of(DELETE_EVERY) {
            Request::Delete { key: key(counter / DELETE_EVERY) }
        } else if counter > DELETE_EVERY && counter % DELETE_EVERY == 1 {
            // Verify the preceding delete.
            Request::Get { key: key(counter / DELETE_EVERY) }
        } else if counter.is_multiple_of(GET_EVERY) {
            Request::Get { key: key(counter / GET_EVERY) }
        } else {
            Request::Set { key: key(counter), counter }
        };
        self.encode(command);
    }

    /// Appends a read of the next key to verify. Returns `false` once all keys have been verified.
    pub fn next_check(&mut self, command: &mut Vec<u8>) -> bool {
        if self.keys_verified == self.keys.len() {
            return false;
        }
        self.pending = Request::Get { key: self.keys_verified };
        self.keys_verified += 1;
        self.encode(command);
        true
    }

    /// Appends a command of the maximum length that this model generates.
    pub fn longest_command(&mut self, command: &mut Vec<u8>) {
        self.pending = Request::Set { key: 0, counter: 0 };
        self.encode(command);
    }

    fn encode(&mut self, command: &mut Vec<u8>) {
        let (Request::Set { key, .. } | Request::Get { key } | Request::Delete { key }) = self.pending;
        if let Request::Set { counter, .. } = self.pending {
            write_value(self.id, counter, &mut self.value);
        }
        self.name(key);
        let key = &self.name;
        let encoded = match self.pending {
            Request::Set { .. } => Command::Set { key, value: &self.value }.encode(command),
            Request::Get { .. } => Command::Get { key }.encode(command),
            Request::Delete { .. } => Command::Del { key }.encode(command),
        };
        encoded.expect("a short key");
    }

    /// The size of the value that the last command writes, or 0.
    pub fn written_bytes(&self) -> u64 {
        if matches!(self.pending, Request::Set { .. }) { self.value.len() as u64 } else { 0 }
    }

    /// Checks the response to the last command, and updates the model.
    pub fn check(&mut self, result: &[u8]) -> Result<(), String> {
        let outcome = Outcome::parse(result).map_err(|error| format!("malformed response: {error}"))?;
        let mismatch = |expected: &str| {
            let outcome = format!("{outcome:?}");
            Err(format!("{:?} returned {outcome:.400}, expected {expected}", self.pending))
        };
        match self.pending {
            Request::Set { key, counter } => {
                if outcome != Outcome::Done {
                    return mismatch("done");
                }
                self.keys[key] = Some(counter);
            }
            Request::Get { key } => match self.keys[key] {
                None if outcome == Outcome::Absent => {}
                None => return mismatch("absent"),
                Some(counter) => {
                    write_value(self.id, counter, &mut self.value);
                    if outcome != Outcome::Value(&self.value) {
                        return mismatch(&format!("the value of write {counter}"));
                    }
                }
            },
            Request::Delete { key } => {
                let expected = if self.keys[key].is_some() { Outcome::Done } else { Outcome::Absent };
                if outcome != expected {
                    return mismatch(&format!("{expected:?}"));
                }
                self.keys[key] = None;
            }
        }
        Ok(())
    }
}

/// Fills `value` with bytes that identify the session and the write. Values of at least 16 bytes are unique.
fn write_value(id: u64, counter: u64, value: &mut [u8]) {
    let mut head = [0; 16];
    head[..8].copy_from_slice(&counter.to_le_bytes());
    head[8..].copy_from_slice(&id.to_le_bytes());
    let split = value.len().min(head.len());
    let (front, rest) = value.split_at_mut(split);
    front.copy_from_slice(&head[..split]);
    for (i, byte) in rest.iter_mut().enumerate() {
        *byte = (counter as u8).wrapping_add(i as u8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KvStore;

    fn execute(store: &mut KvStore, command: &[u8]) -> Vec<u8> {
        let mut result = Vec::new();
        // Like a leader, use the read path, which allows longer results.
        if Command::parse(command).unwrap().is_read() {
            store.read(command, &mut result);
        } else {
            store.apply(command, &mut result);
        }
        result
    }

    #[test]
    fn every_key_is_read_and_written_whatever_the_share_of_reads() {
        for percent in 1..100 {
            let (mut model, mut seen) = (Model::new(1, 8).with_reads(Some(percent)), [[false; KEYS]; 2]);
            for nth in 0..1000 {
                model.next(&mut Vec::new());
                match model.pending {
                    Request::Get { key } => seen[0][key] = true,
                    Request::Set { key, .. } => seen[1][key] |= nth >= KEYS,
                    Request::Delete { .. } => unreachable!("only in the usual mix"),
                }
            }
            assert_eq!(seen, [[true; KEYS]; 2], "{percent} %");
        }
    }

    #[test]
    fn a_correct_store_passes_with_every_kind_of_request() {
        for payload_bytes in [0, 3, 8, 64, 1300] {
            let mut store = KvStore::default();
            let mut sessions = [Model::new(1, payload_bytes), Model::new(2, payload_bytes)];
            let (mut gets, mut deletes, mut absent) = (0, 0, 0);
            for _ in 0..1000 {
                for session in &mut sessions {
                    let mut command = Vec::new();
                    session.next(&mut command);
                    gets += u32::from(matches!(session.pending, Request::Get { .. }));
                    deletes += u32::from(matches!(session.pending, Request::Delete { .. }));
                    let result = execute(&mut store, &command);
                    absent += u32::from(Outcome::parse(&result) == Ok(Outcome::Absent));
                    session.check(&result).unwrap();
                }
            }
            assert!(gets > 200 && deletes > 20 && absent > 0, "{gets} {deletes} {absent}");
            for session in &mut sessions {
                let mut checks = 0;
                let mut command = Vec::new();
                while session.next_check(&mut command) {
                    session.check(&execute(&mut store, &command)).unwrap();
                    command.clear();
                    checks += 1;
                }
                assert_eq!(checks, KEYS);
            }
        }
    }

    #[test]
    fn read_percentage_is_exact() {
        for (percent, expected) in [(0, 0), (50, 50), (95, 95), (100, 100)] {
            let mut session = Model::new(1, 8).with_reads(Some(percent));
            (0..KEYS).for_each(|_| session.next(&mut Vec::new()));
            let is_read = |session: &mut Model| {
                session.next(&mut Vec::new());
                matches!(session.pending, Request::Get { .. })
            };
            assert_eq!((0..100).filter(|_| is_read(&mut session)).count(), expected);
        }
    }

    #[test]
    fn each_of_many_keys_is_written_first_and_read_last() {
        let keys = Keys { count: 300, skew: super::super::Skew::Zipf };
        let (mut store, mut session) =
            (KvStore::default(), Model::new(1, 8).with_reads(Some(95)).with_keys(Some(keys)));
        for request in 1..=2000 {
            let mut command = Vec::new();
            session.next(&mut command);
            session.check(&execute(&mut store, &command)).unwrap();
            assert_eq!(store.len(), request.min(300));
        }
        assert_eq!(std::iter::from_fn(|| session.next_check(&mut Vec::new()).then_some(())).count(), 300);
    }

    /// Returns the first error that the model reports when `corrupt` modifies the commands.
    fn first_error(corrupt: impl Fn(u64, &mut Vec<u8>)) -> Option<String> {
        let mut store = KvStore::default();
        let mut session = Model::new(7, 64);
        for n in 0..200 {
            let mut command = Vec::new();
            session.next(&mut command);
            corrupt(n, &mut command);
            if let Err(text) = session.check(&execute(&mut store, &command)) {
                return Some(text);
            }
        }
        None
    }

    #[test]
    fn lost_and_corrupted_writes_are_detected() {
        assert_eq!(first_error(|_, _| {}), None);
        // A write is acknowledged but lost.
        let lost = first_error(|n, command| {
            if n == 4 {
                command[COMMAND_HEADER_BYTES..COMMAND_OVERHEAD_BYTES].fill(9);
            }
        });
        assert!(lost.is_some());
        // A value is one byte off.
        let corrupted = first_error(|n, command| {
            if n == 4 {
                *command.last_mut().unwrap() ^= 1;
            }
        });
        assert!(
            corrupted.unwrap().contains("expected the value of write 5"),
            "the fifth write is corrupted, and the next GET reads its key"
        );
    }

    #[test]
    fn wrong_result_type_is_detected() {
        let mut session = Model::new(7, 8);
        session.next(&mut Vec::new());
        assert!(session.check(&[]).unwrap_err().contains("malformed response"));
        assert!(session.check(&[0]).unwrap_err().contains("expected done"));
        assert!(session.check(&[1]).is_ok());
    }

    #[test]
    fn values_are_unique_across_writes_and_sessions() {
        let value = |id, counter| {
            let mut value = vec![0; 16];
            write_value(id, counter, &mut value);
            value
        };
        assert_ne!(value(1, 1), value(1, 2));
        assert_ne!(value(1, 1), value(2, 1));
    }
}
