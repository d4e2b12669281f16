//! What is replicated, as bytes: [`StateMachine`]. Most services are better off one level up, with own types:
//! [`App`](crate::App).

use crate::digest::Chain;
use electrode::endpoint::Rests;
use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

/// Longest answer to a write: each session keeps its last one, on every member.
pub const ANSWER_BYTES_MAX: usize = 1024;

/// A deterministic service on bytes.
///
/// **Every member applies every command**, in the same order, and again after a restart. So the answer and the next
/// state follow from the state, the command and [`At`] alone: no other clock, no file, no random number, no order of a
/// `HashMap`; and nobody outside hears of it, or would hear several times. Members compare what they answered,
/// and their [`Stats::digest`]: the first op after which two of them differ is told as a warning.
///
/// **It is short.** The thread that applies also sends the signs of life: 300 ms without one end a leader's view. Aim at
/// ten microseconds.
///
/// **A panic ends this member**, with a clear error. But the same command panics on every member, at every start.
pub trait StateMachine: Send + 'static {
    /// Executes a command and appends its answer to `answer`, which is empty. An answer of more than
    /// [`ANSWER_BYTES_MAX`] is dropped, on every member alike: an empty one takes its place.
    ///
    /// [`Halt`] stops this member: the command cannot be read here, so going on would make it differ from the others.
    fn apply(&mut self, command: &[u8], at: At, answer: &mut Vec<u8>) -> Result<(), Halt>;

    /// Appends the answer to a question that changes nothing.
    fn read(&self, query: &[u8], answer: &mut Vec<u8>);

    /// Like [`Self::read`], for responses that depend on the current time, such as a remaining TTL. `time_ms` is this
    /// replica's estimate of the cluster time, and never earlier than the last op. The leader supplies a current one only
    /// for queries that have an [`Self::ends_ms`].
    fn read_at_time(&self, query: &[u8], _time_ms: u64, answer: &mut Vec<u8>) {
        self.read(query, answer);
    }

    /// The state of this moment. It is taken on the thread that applies, so it must be ready in a millisecond: persistent maps
    /// (crate `imbl`), or parts behind `Arc` that are copied when they change. Another thread writes it down.
    fn image(&self) -> Image;

    /// Takes over a state that [`Image`] wrote. Called on a new machine, after [`Self::advance`].
    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError>;

    /// Asked at the leader before anything enters the log, for the bytes may be a stranger's: whether to take this as a
    /// write or as a read, or (`None`) to refuse it.
    fn check(&self, _request: &[u8], asked: Verb) -> Option<Verb> {
        Some(asked)
    }

    /// Asked at the leader: whether members of the first release would not know this write. It is an op only once
    /// [none can take part](crate::core::CHANGEABLE) any more. For services whose releases are those of this crate.
    #[doc(hidden)]
    fn is_recent(&self, _command: &[u8]) -> bool {
        false
    }

    /// Asked at the leader once the state is as large as a member can hold ([`Stats::bytes`]): whether this write could make it
    /// larger. If so it is refused. What deletes has to be let in.
    fn grows(&self, _command: &[u8]) -> bool {
        true
    }

    /// Whether a write fits a size limit of the state machine's own, once up to `pending_bytes` of earlier commands are
    /// applied. If not, the leader refuses it as it does when the state is full.
    fn has_room_for(&self, _command: &[u8], _pending_bytes: usize) -> bool {
        true
    }

    /// About how many calls of [`Self::advance`] it takes to free what has expired at `time_ms`. An idle leader orders
    /// no-ops until this is 0.
    fn reclaim_ops(&self, _time_ms: u64) -> u64 {
        0
    }

    /// The next op, whatever it is: comes before each [`Self::apply`], and also for ops that carry no command.
    fn advance(&mut self, _at: At) {}

    /// When the answer to a question changes although no command comes, in the group's time: something expires then. Whoever asks
    /// later waits for the next op, which brings the time here. `None`: never.
    fn ends_ms(&self, _query: &[u8]) -> Option<u64> {
        None
    }

    /// What the answer to a question rests on, if a leader's kernel may repeat it ([`Ground`]): then [`Self::changes`] has to name that
    /// for every command that changes the answer. `None`: the question comes here each time, as it must if the answer rests on several
    /// things.
    fn ground(&self, _query: &[u8]) -> Option<Ground> {
        None
    }

    /// Names what a command may change. Asked just before it is applied, and only where answers are repeated. What
    /// [`Self::advance`] changes cannot be named, only foreseen ([`Ground::until_ms`]).
    fn changes(&self, _command: &[u8], changes: &mut Changes) {
        changes.everything();
    }

    /// How large the state is, as far as that is known without looking through it: asked after every op.
    fn stats(&self) -> Stats {
        Stats::default()
    }

    /// The name that data directories record. A member refuses a directory with another name, so never change it.
    /// A machine that had no name can be given one. `app` and names that begin with `app:` belong to [`App`](crate::App).
    fn machine_id(&self) -> String {
        crate::machine_id::UNNAMED.into()
    }

    /// Whether a logged command has this machine's format, regardless of the state. This identifies a directory without a name.
    fn recognizes_command(&self, _command: &[u8]) -> bool {
        true
    }
}

/// When a command is applied: the same on every member.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct At {
    op: u64,
    time_ms: u64,
}

impl At {
    /// The op with this number, at this time.
    pub fn new(op: u64, time_ms: u64) -> Self {
        Self { op, time_ms }
    }

    /// The command's number in the log: greater than that of every command before.
    pub fn op(self) -> u64 {
        self.op
    }

    /// The group's clock, in milliseconds of unix time: a leader's, and it never goes back.
    pub fn time_ms(self) -> u64 {
        self.time_ms
    }

    /// A number for random choices: another one for every op. Whoever knows the op can work it out.
    pub fn seed(self) -> u64 {
        // SplitMix64's finalizer: neighbours have nothing in common.
        let mut z = (self.op ^ self.time_ms.rotate_left(32)).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// What an answer rests on: one key of the state, by whatever name the machine gives it.
///
/// Questions that are asked again and again need not wake a leader: its kernel answers them, until a command names their ground among
/// its [`Changes`], or the group's time has come to where the answer ends.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Ground {
    key: u64,
    until_ms: Option<u64>,
}

impl Ground {
    /// The key with this name.
    pub fn new(name: &[u8]) -> Self {
        Self { key: hash(name), until_ms: None }
    }

    /// The answer is another one once the group's time ([`At::time_ms`]) is so late.
    #[must_use]
    pub fn until_ms(self, time_ms: Option<u64>) -> Self {
        Self { until_ms: time_ms, ..self }
    }

    pub(crate) fn rests(self) -> Rests {
        Rests { on: self.key, until: self.until_ms }
    }
}

/// What commands have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub(crate) keys: Vec<u64>,
    pub(crate) all: bool,
}

impl Changes {
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.all = false;
    }

    /// The key with this name, as [`Ground::new`] has it.
    pub fn key(&mut self, name: &[u8]) {
        self.keys.push(hash(name));
    }

    /// Whatever there is.
    pub fn everything(&mut self) {
        self.all = true;
    }
}

/// Two names with one hash share their changes, which does no harm.
fn hash(name: &[u8]) -> u64 {
    Chain::seeded(0x6772_6f75_6e64).bytes(name).value()
}

/// What a request wants.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// To know something.
    Read,
    /// To change something, exactly once.
    Write,
}

/// Why a member cannot apply a command, and so has to stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Halt(pub String);

/// Why an image is of no use here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Another version of the application wrote it, and this one cannot read that.
    #[error(
        "the state was written by version {0} of the application, which this one cannot read: upgrade this member"
    )]
    Version(u32),
    /// It is not what was written.
    #[error("decoding failed: {0}")]
    Unreadable(String),
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

/// What a machine says of its state without looking through it.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Memory that it takes, about, if it is known. Without that it is not bounded.
    pub bytes: Option<u64>,
    /// Things in it, if it is known.
    pub items: Option<u64>,
    /// A hash of the contents: the same on every member after the same op. 0 where there is none.
    pub digest: u64,
}

type WriteImage = dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync;

/// Decodes an image of the given version and discards the result.
pub(crate) type VerifyImage = dyn Fn(u32, &mut dyn Read) -> Result<(), RestoreError> + Send + Sync;

/// A state, to be written down elsewhere and later.
#[derive(Clone)]
pub struct Image {
    pub(crate) version: u32,
    pub(crate) bytes_hint: usize,
    /// Things in it, for the format in which that number stands in the snapshot's head.
    pub(crate) counted: Option<u64>,
    pub(crate) write: Arc<WriteImage>,
    pub(crate) verifier: Option<Arc<VerifyImage>>,
}

// Released types that hold an image are unwind safe. Writing an image does not change it.
impl std::panic::UnwindSafe for Image {}
impl std::panic::RefUnwindSafe for Image {}

impl Image {
    /// `write` gives the bytes, the same ones whenever it is called; `version` is that of their layout.
    pub fn new(
        version: u32,
        write: impl Fn(&mut dyn Write) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { version, bytes_hint: 0, counted: None, write: Arc::new(write), verifier: None }
    }

    /// Has the stored image decoded before the log behind it is deleted. If that fails, the member warns and keeps its log.
    ///
    /// `verify` gets the arguments of [`StateMachine::restore`] on a background thread, after this image was dropped. It must read
    /// the whole image and must not touch the live state. Restoring into a scratch machine is enough.
    /// An [`App`](crate::App) has a verifier already.
    #[must_use]
    pub fn with_verifier(
        self,
        verify: impl Fn(u32, &mut dyn Read) -> Result<(), RestoreError> + Send + Sync + 'static,
    ) -> Self {
        Self { verifier: Some(Arc::new(verify)), ..self }
    }

    /// Says how long it will be, about: memory is taken at once, not by and by.
    #[must_use]
    pub fn with_bytes(self, bytes: usize) -> Self {
        Self { bytes_hint: bytes, ..self }
    }

    /// An image of `items` things in snapshot format 2, which has their number in its head and not the image's length.
    /// [`StateMachine::restore`] reads the number (u64, little-endian) in front of the image.
    #[doc(hidden)]
    #[must_use]
    pub fn counted(self, items: u64) -> Self {
        Self { counted: Some(items), ..self }
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("version", &self.version).finish_non_exhaustive()
    }
}

impl StateMachine for Box<dyn StateMachine> {
    fn apply(&mut self, command: &[u8], at: At, answer: &mut Vec<u8>) -> Result<(), Halt> {
        (**self).apply(command, at, answer)
    }

    fn read(&self, query: &[u8], answer: &mut Vec<u8>) {
        (**self).read(query, answer);
    }

    fn image(&self) -> Image {
        (**self).image()
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        (**self).restore(version, image)
    }

    fn check(&self, request: &[u8], asked: Verb) -> Option<Verb> {
        (**self).check(request, asked)
    }

    fn is_recent(&self, command: &[u8]) -> bool {
        (**self).is_recent(command)
    }

    fn grows(&self, command: &[u8]) -> bool {
        (**self).grows(command)
    }

    fn read_at_time(&self, query: &[u8], time_ms: u64, answer: &mut Vec<u8>) {
        (**self).read_at_time(query, time_ms, answer);
    }

    fn has_room_for(&self, command: &[u8], pending_bytes: usize) -> bool {
        (**self).has_room_for(command, pending_bytes)
    }

    fn reclaim_ops(&self, time_ms: u64) -> u64 {
        (**self).reclaim_ops(time_ms)
    }

    fn advance(&mut self, at: At) {
        (**self).advance(at);
    }

    fn ends_ms(&self, query: &[u8]) -> Option<u64> {
        (**self).ends_ms(query)
    }

    fn ground(&self, query: &[u8]) -> Option<Ground> {
        (**self).ground(query)
    }

    fn changes(&self, command: &[u8], changes: &mut Changes) {
        (**self).changes(command, changes);
    }

    fn stats(&self) -> Stats {
        (**self).stats()
    }

    fn machine_id(&self) -> String {
        (**self).machine_id()
    }

    fn recognizes_command(&self, command: &[u8]) -> bool {
        (**self).recognizes_command(command)
    }
}

/// Makes machines as they are before the first op.
pub struct Maker<M>(Arc<dyn Fn() -> M + Send + Sync>);

// `Replica` was released as unwind safe. Each call makes a new state machine.
impl<M> std::panic::UnwindSafe for Maker<M> {}
impl<M> std::panic::RefUnwindSafe for Maker<M> {}

impl<M> Maker<M> {
    /// Calls `make` for the first machine and for each one that takes over a snapshot.
    pub fn new(make: impl Fn() -> M + Send + Sync + 'static) -> Self {
        Self(Arc::new(make))
    }

    /// A new one.
    pub fn make(&self) -> M {
        (self.0)()
    }
}

impl<M: Send + 'static> Maker<M> {
    /// Hands out `first` before it makes more, so that inspecting a machine costs the application no extra one.
    pub(crate) fn starting_with(self, first: M) -> Self {
        let first = Mutex::new(Some(first));
        Self::new(move || first.lock().ok().and_then(|mut first| first.take()).unwrap_or_else(|| self.make()))
    }
}

impl<M: Default + 'static> Default for Maker<M> {
    fn default() -> Self {
        Self::new(M::default)
    }
}

impl<M> Clone for Maker<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M> fmt::Debug for Maker<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Maker")
    }
}

/// What a panic of somebody's code said.
pub(crate) fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_op_has_a_seed_of_its_own() {
        let seeds: HashSet<u64> =
            (0..100).flat_map(|op| (0..100).map(move |ms| At::new(op, ms).seed())).collect();
        assert_eq!(seeds.len(), 10_000);
        assert_eq!(At::new(7, 9).seed(), At::new(7, 9).seed());
    }
}
