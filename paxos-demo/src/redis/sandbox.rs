//! Commands on copies of some keys: what they answer, and what the group has to execute so that it holds the same.
//!
//! A key that was not copied counts as absent, and is noted among the [`Needs`]: what comes of such a run is thrown away, but it finds
//! many keys at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::outcome::{Refusal, Shape};
use super::wire::Reply;
use crate::store::databases::{database_of, name_in};
use crate::store::{Command, DATABASES, Expiry, KvStore, Outcome, Pair, SetOptions};

/// What keys and values may take here, with all that is written.
const BYTES_MAX: u64 = 64 << 20;
/// What noting a key takes besides its name.
const NOTE_BYTES: u64 = 64;

/// The keys of a database that are like a pattern.
pub type Listing = (u8, Vec<u8>);

/// What something has to know of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// As the store names them.
    pub keys: BTreeSet<Vec<u8>>,
    pub listings: BTreeSet<Listing>,
    /// An op of its own: it writes, lists keys, or wants the time or random numbers.
    pub op: bool,
}

/// What became of a key.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Deadline,
    Value,
}

/// Copies, and what was done to them.
#[derive(Debug, Default)]
pub struct Sandbox {
    /// The one that is used now.
    pub database: u8,
    pub is_read_only: bool,
    /// Its clock is the group's, standing still.
    store: KvStore,
    /// Keys that were looked up, there or not.
    known: BTreeSet<Vec<u8>>,
    /// As their clients call them.
    listings: BTreeMap<Listing, Vec<Vec<u8>>>,
    /// Seeded by the op, if there is one.
    random: Option<fastrand::Rng>,
    changed: BTreeMap<Vec<u8>, Change>,
    flushed: [bool; DATABASES],
    needs: Needs,
    noted_bytes: u64,
}

impl Sandbox {
    /// `store` holds the keys in `known`. `seed` is that of the op by which they are watched.
    pub fn new(
        store: KvStore,
        known: BTreeSet<Vec<u8>>,
        listings: BTreeMap<Listing, Vec<Vec<u8>>>,
        seed: Option<u64>,
    ) -> Self {
        let random = seed.map(fastrand::Rng::with_seed);
        Self { store, known, listings, random, ..Self::default() }
    }

    /// The cluster time, which only an op can tell.
    pub fn time(&mut self) -> Duration {
        self.need_op();
        Duration::from_millis(self.store.clock_ms())
    }

    /// Executes a command of the store.
    pub fn apply(&mut self, command: Command<'_>, shape: Shape, name: &str) -> Result<Reply, Refusal> {
        let count = |keys: Vec<Reply>| Reply::Integer(keys.len() as i64);
        match command {
            Command::DbSize => return self.list(0, b"").map(count),
            Command::DbSizeOf { database } => return self.list(database, b"").map(count),
            // All in one step, which SCAN may.
            Command::Scan { database, cursor, pattern, .. } => {
                let keys = if cursor == u64::MAX { Vec::new() } else { self.list(database, pattern)? };
                return Ok(Reply::Array(vec![Reply::Bulk(b"0".into()), Reply::Array(keys)]));
            }
            // Without an op the clock of the copies can be arbitrarily old.
            Command::Ttl { key } if self.store.get(key).is_some_and(|pair| pair.deadline_ms.is_some()) => {
                self.need_op()
            }
            // The old value may be longer than an op returns.
            Command::SetWith { key, value, options } if options.return_old => {
                let old = self.apply(Command::Get { key }, shape, name)?;
                let options = SetOptions { return_old: false, ..options };
                let said = self.apply(Command::SetWith { key, value, options }, Shape::Ok, name)?;
                return Ok(if matches!(said, Reply::Error(_)) { said } else { old });
            }
            _ => {}
        }
        let keys = command.keys().unwrap_or_default();
        if !overwrites(&command) {
            keys.iter().for_each(|key| self.need(key));
        }
        let (bytes, mut result) = (command.encoded()?, Vec::new());
        if command.is_read() {
            self.store.read(&bytes, &mut result);
            return Ok(shape.reply(name, Outcome::parse(&result)?));
        }
        self.begin_to_write()?;
        self.store.apply(&bytes, &mut result);
        let outcome = Outcome::parse(&result)?;
        match (command, outcome) {
            (_, Outcome::Failure(_) | Outcome::Absent) => {}
            (
                Command::Expire { .. } | Command::Persist { .. } | Command::DelMany { .. },
                Outcome::Integer(0),
            ) => {}
            (Command::Expire { key, .. } | Command::Persist { key }, _) => self.note(key, Change::Deadline),
            (Command::Flush { database: Some(database) }, _) => self.flushed[usize::from(database)] = true,
            (Command::Flush { database: None }, _) => self.flushed.fill(true),
            _ => keys.iter().for_each(|key| self.note(key, Change::Value)),
        }
        Ok(shape.reply(name, outcome))
    }

    /// What a key holds.
    pub fn get(&mut self, key: &[u8]) -> Option<Pair> {
        self.need(key);
        self.store.get(key).cloned()
    }

    /// Stores a pair, over whatever the key held.
    pub fn set(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) -> Result<(), Refusal> {
        match self.apply(setting(key, value, deadline_ms), Shape::Ok, "set")? {
            Reply::Error(text) => Err(Refusal::Said(text)),
            _ => Ok(()),
        }
    }

    pub fn remove(&mut self, key: &[u8]) -> Result<(), Refusal> {
        self.apply(Command::Del { key }, Shape::Flag, "del").map(drop)
    }

    /// The random numbers of the op.
    pub fn random(&mut self) -> &mut fastrand::Rng {
        self.need_op();
        self.random.get_or_insert_with(|| fastrand::Rng::with_seed(0))
    }

    /// Fails once more is held than may be.
    pub fn check_size(&self) -> Result<(), Refusal> {
        if self.store.bytes() + self.noted_bytes > BYTES_MAX {
            return Err(Refusal::beyond(format_args!("work on {BYTES_MAX} bytes of keys and values")));
        }
        Ok(())
    }

    /// What was missing, if anything.
    pub fn take_needs(&mut self) -> Option<Needs> {
        Some(std::mem::take(&mut self.needs)).filter(|needs| *needs != Needs::default())
    }

    /// The commands after which the group holds what is held here. None of them depends on the time at which it is executed.
    pub fn effects(&self) -> Result<Vec<Vec<u8>>, Refusal> {
        let flushed = (0..).zip(self.flushed).filter(|(_, is)| *is);
        let flushes = flushed.map(|(database, _)| Command::Flush { database: Some(database) });
        let changes = self.changed.iter().map(|(key, change)| match (self.store.get(key), change) {
            (None, _) => Command::Del { key },
            (Some(pair), Change::Value) => setting(key, &pair.value, pair.deadline_ms),
            (Some(pair), Change::Deadline) => match pair.deadline_ms {
                Some(at) => Command::Expire { key, ms: at as i64, absolute: true, condition: None },
                None => Command::Persist { key },
            },
        });
        flushes.chain(changes).map(|command| Ok(command.encoded()?)).collect()
    }

    fn knows(&self, key: &[u8]) -> bool {
        self.known.contains(key)
            || self.changed.contains_key(key)
            || self.flushed[usize::from(database_of(key).0)]
    }

    fn need(&mut self, key: &[u8]) {
        if !self.knows(key) && self.needs.keys.insert(key.to_vec()) {
            self.noted_bytes += key.len() as u64 + NOTE_BYTES;
        }
    }

    fn need_op(&mut self) {
        self.needs.op |= self.random.is_none();
    }

    fn begin_to_write(&mut self) -> Result<(), Refusal> {
        if self.is_read_only {
            return Err(Refusal::Plain("ERR Write commands are not allowed from read-only scripts."));
        }
        self.need_op();
        Ok(())
    }

    fn note(&mut self, key: &[u8], change: Change) {
        let noted = self.changed.entry(key.to_vec()).or_insert_with(|| {
            self.noted_bytes += key.len() as u64 + NOTE_BYTES;
            change
        });
        *noted = change.max(*noted);
    }

    /// The keys that are like a pattern: those that are held here, and those of the group of which nothing else is known.
    pub fn list(&mut self, database: u8, pattern: &[u8]) -> Result<Vec<Reply>, Refusal> {
        self.need_op();
        let listing = (database, pattern.to_vec());
        let listed = self.listings.get(&listing);
        if listed.is_none() && self.needs.listings.insert(listing) {
            self.noted_bytes += pattern.len() as u64 + NOTE_BYTES;
        }
        let others = listed.into_iter().flatten().filter(|key| !self.knows(&name_in(database, key)));
        let (mut all, mut cursor) = (others.cloned().map(Reply::Bulk).collect::<Vec<_>>(), 0);
        loop {
            let step = self.store.scan(database, cursor, u32::MAX, pattern, usize::MAX);
            let (next, keys) = step.map_err(|failure| Refusal::Said(format!("ERR {failure}")))?;
            all.extend(keys.into_iter().map(|key| Reply::Bulk(database_of(key).1.to_vec())));
            if next == 0 {
                return Ok(all);
            }
            cursor = next;
        }
    }
}

fn setting<'a>(key: &'a [u8], value: &'a [u8], deadline_ms: Option<u64>) -> Command<'a> {
    let expiry = deadline_ms.map_or(Expiry::Never, |at| Expiry::At(at as i64));
    Command::SetWith { key, value, options: SetOptions { expiry, ..SetOptions::default() } }
}

/// Whether nothing depends on what its keys held.
fn overwrites(command: &Command<'_>) -> bool {
    match command {
        Command::Set { .. } | Command::MSet { .. } => true,
        Command::SetWith { options, .. } => options.condition.is_none() && options.expiry != Expiry::Keep,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::catalog::find;
    use proptest::prelude::*;

    fn run(sandbox: &mut Sandbox, line: &str) -> Result<Reply, Refusal> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        find(line.split(' ').next().unwrap(), &words[1..])?.execute(sandbox, &words[1..])
    }

    fn group() -> KvStore {
        let mut store = KvStore::at(1000);
        store.set(b"a", b"1", None);
        store.set(b"b", b"2", Some(9000));
        store
    }

    /// With copies of these keys.
    fn sandbox(keys: &BTreeSet<Vec<u8>>) -> Sandbox {
        let mut store = group();
        for key in [b"a", b"b"].into_iter().filter(|key| !keys.contains(&key[..])) {
            store.remove(key);
        }
        let listings = [((0, Vec::new()), vec![b"a".to_vec(), b"b".to_vec()])];
        Sandbox::new(store, keys.clone(), listings.into(), Some(1))
    }

    const LINES: &str = "(get|del|incr|persist|pttl|getdel) [abc]|(set|append|getset|setnx|incrbyfloat) [abc] [57x]|\
        set [abc] 3 (XX|KEEPTTL|PX 50|PXAT 1|NX GET)|pexpire(at)? [abc] (0|1010|5000)|(rename|renamenx|copy|del) [abc] [abc]|\
        msetnx [abc] 1 [abc] 2|getex [abc] (PERSIST|PX 10)|dbsize|flushdb";

    proptest! {
        /// Also if deadlines that were set come before the group executes it.
        #[test]
        fn what_is_rehearsed_on_some_keys_is_what_happens_on_all(lines in proptest::collection::vec(LINES, 1..8), late_ms in 0..100_u64) {
            let play = |sandbox: &mut Sandbox| lines.iter().map(|line| run(sandbox, line)).collect::<Vec<_>>();
            let all = BTreeSet::from([b"a", b"b", b"c"].map(|key| key.to_vec()));
            let mut whole = sandbox(&all);
            let expected = play(&mut whole);
            let mut keys = BTreeSet::new();
            let (replies, effects) = loop {
                let mut some = sandbox(&keys);
                let replies = play(&mut some);
                match some.take_needs() {
                    Some(needs) => keys.extend(needs.keys),
                    None => break (replies, some.effects().unwrap()),
                }
            };
            prop_assert_eq!(replies, expected);
            let mut group = group();
            group.advance(1000 + late_ms);
            whole.store.advance(1000 + late_ms);
            effects.iter().for_each(|command| group.apply(command, &mut Vec::new()));
            for key in &all {
                prop_assert_eq!(group.get(key), whole.store.get(key));
            }
        }
    }

    #[test]
    fn a_remaining_ttl_needs_the_time_of_a_new_op() {
        let mut sandbox = Sandbox::new(group(), [b"a".to_vec(), b"b".to_vec()].into(), BTreeMap::new(), None);
        run(&mut sandbox, "pttl a").unwrap();
        assert_eq!(sandbox.take_needs(), None);
        run(&mut sandbox, "pttl b").unwrap();
        assert_eq!(sandbox.take_needs(), Some(Needs { op: true, ..Needs::default() }));
    }

    #[test]
    fn what_is_overwritten_is_not_read_and_is_written_once() {
        let mut sandbox = sandbox(&BTreeSet::new());
        for line in ["set a 1", "incr a", "setex a 5 x"] {
            run(&mut sandbox, line).unwrap();
        }
        assert_eq!(sandbox.take_needs(), None);
        assert_eq!(sandbox.effects().unwrap(), [setting(b"a", b"x", Some(6000)).encoded().unwrap()]);
    }
}
