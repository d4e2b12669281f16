//! What a client has sent ahead, on its way to the group.
//!
//! Requests of one connection are executed in the order in which they were sent, yet not one by one: those
//! that wait go to the group together, as one command (which is no op if all of them
//! read). So what depends on each other stays in order, whatever the network does.
//!
//! Writes whose results are short travel together, and so do reads. Reads may find more than a leader returns at
//! once; then they are asked again in halves, which is free, since they change nothing. What is long
//! travels alone. Where the group has no room for what some of them store, each is asked for alone, too: those that
//! delete are taken.
//!
//! Two kinds of errors are our own: `-TRYAGAIN` promises that nothing was applied, `-UNKNOWN` says that the
//! request may have been.

use super::outcome::{Refusal, Shape, TOO_NEW};
use super::presence::Presence;
use super::remote::Remote;
use super::reply::{Protocol, Reply, write_bulk, write_reply};
use crate::store::gathering::{Gathering, LENGTH_BYTES};
use crate::store::scripting::ScriptCommand;
use crate::store::session::RequestError;
use crate::store::{
    COMMAND_HEADER_BYTES, COMMANDS_MAX, Command, Failure, KvStore, Outcome, SHORT_COMMANDS_MAX, Strings,
};
use electrode::abi;
use electrode_replica::Verb;
use electrode_replica::client::session::Commands;
use electrode_replica::node::process::NodeStatus;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tokio::time::timeout;

// Whatever travels together in a datagram is few enough to be one command.
const _: () = assert!(abi::PAYLOAD_BYTES_MAX / (COMMAND_HEADER_BYTES + LENGTH_BYTES) <= COMMANDS_MAX);
/// Datagrams of writes that travel together: they leave at once, and take one round.
const WRITE_DATAGRAMS: usize = 8;
/// Replies gathered before they are written.
const OUTPUT_BYTES: usize = 16 * 1024;
/// How long a member has to say how many keys it has.
const SIZES_TIME: Duration = Duration::from_millis(200);

/// Which commands travel together.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// All of them read.
    Reads,
    /// All of them write, and their results are short.
    Short,
    /// Only by itself.
    Alone,
}

/// One request, in order.
#[derive(Debug)]
enum Slot {
    /// Answered already, in so many bytes of `answers`.
    Here(Range<usize>),
    /// For the group.
    There(Asked),
}

#[derive(Clone, Debug)]
struct Asked {
    /// Where its command is.
    command: Range<usize>,
    name: Cow<'static, str>,
    shape: Shape,
}

/// The requests of one connection that are not answered yet.
#[derive(Debug)]
pub struct Pipeline {
    remote: Remote,
    slots: VecDeque<Slot>,
    answers: Vec<u8>,
    commands: Gathering,
    errors: Vec<String>,
    count: usize,
    kind: Kind,
    /// Reads that are asked for at once; learned from what fitted.
    reads_max: usize,
    /// Those that are asked for at once of what waits.
    portion: usize,
}

impl Pipeline {
    /// Nothing asked yet.
    pub fn new(remote: Remote) -> Self {
        Self {
            remote,
            slots: VecDeque::new(),
            answers: Vec::new(),
            commands: Gathering::default(),
            errors: Vec::new(),
            count: 0,
            kind: Kind::Short,
            reads_max: usize::MAX,
            portion: usize::MAX,
        }
    }

    /// A request was answered without the group.
    pub fn answered(&mut self, reply: &Reply, protocol: Protocol) {
        self.note_error(reply);
        let start = self.answers.len();
        write_reply(reply, protocol, &mut self.answers);
        self.slots.push_back(Slot::Here(start..self.answers.len()));
    }

    /// Adds a command, if it can go along with those that wait: false if they have to go first.
    pub fn push(&mut self, name: &str, command: &Command<'_>, shape: Shape) -> Result<bool, String> {
        self.add(name.to_owned().into(), command, shape)
    }

    pub(super) fn add(
        &mut self,
        name: Cow<'static, str>,
        command: &Command<'_>,
        shape: Shape,
    ) -> Result<bool, String> {
        let at = self.commands.push(command).map_err(|error| format!("ERR {error}"))?;
        let group = self.remote.group();
        if let Err(error) = group.check(self.commands.get(at.clone())) {
            self.commands.take_back(at.start);
            return Err(format!("ERR {error}"));
        }
        let kind = match command {
            Command::Scan { .. } => Kind::Alone,
            _ if command.is_read() => Kind::Reads,
            _ if command.has_short_result() => Kind::Short,
            _ => Kind::Alone,
        };
        let max = match kind {
            Kind::Short => group.command_bytes_max().min(WRITE_DATAGRAMS * group.part_bytes_max()),
            _ => group.part_bytes_max(),
        };
        let fits = at.end <= max
            && match kind {
                Kind::Reads => self.kind == Kind::Reads && self.count < self.reads_max,
                Kind::Short => self.kind == Kind::Short && self.count < SHORT_COMMANDS_MAX,
                Kind::Alone => false,
            };
        if self.count > 0 && !fits {
            self.commands.take_back(at.start);
            return Ok(false);
        }
        (self.kind, self.count) = (kind, self.count + 1);
        self.slots.push_back(Slot::There(Asked { command: at, name, shape }));
        Ok(true)
    }

    /// Whether reads are answered by a member from what it has, however old. Nothing waits.
    pub fn read_from(&mut self, member: Option<usize>) {
        self.remote.read_from(member);
    }

    /// Longest command that the group takes.
    pub fn command_bytes_max(&self) -> usize {
        self.remote.group().command_bytes_max()
    }

    /// Has several commands executed now, as one.
    pub(super) async fn ask_many(&mut self, commands: &[Command<'_>]) -> Result<Vec<u8>, Refusal> {
        let commands = commands.iter().map(Command::encoded).collect::<Result<Vec<_>, _>>()?;
        let commands: Vec<&[u8]> = commands.iter().map(Vec::as_slice).collect();
        self.ask(&Command::Many { commands: Strings::new(&commands) }).await
    }

    /// The first words of the errors that were replied since the last time.
    pub(super) fn take_errors(&mut self) -> Vec<String> {
        std::mem::take(&mut self.errors)
    }

    /// Has one command executed now, if the group takes it: nothing waits.
    pub async fn ask(&mut self, command: &Command<'_>) -> Result<Vec<u8>, Refusal> {
        self.ask_encoded(&command.encoded()?).await
    }

    pub(super) async fn ask_encoded(&mut self, bytes: &[u8]) -> Result<Vec<u8>, Refusal> {
        self.remote.group().check(bytes).map_err(|error| Refusal::Said(format!("ERR {error}")))?;
        self.remote.request(bytes).await.map_err(|error| Refusal::Said(error_text(&error)))
    }

    /// Whether the group takes a [`ScriptCommand`]. This tries a read, because the refusal of a write can stay in doubt until its timeout.
    pub(super) async fn has_version_3(&mut self) -> Result<bool, Refusal> {
        match self.ask_encoded(&ScriptCommand::Source { sha: [0; 40] }.encoded()?).await {
            Err(refusal) if refusal.starts_with(TOO_NEW) => Ok(false),
            result => result.map(|_| true),
        }
    }

    pub(super) fn client(&self) -> &Presence {
        &self.remote.client
    }

    /// Names the other clients that wait for the next requests.
    pub(super) fn share_with(&mut self, others: Vec<Presence>) {
        self.remote.other_clients = others;
    }

    /// Whether so much waits that it should be sent and written before more is taken.
    pub fn is_full(&self) -> bool {
        self.answers.len() >= OUTPUT_BYTES
    }

    /// Has what waits executed, and appends all replies in order. True if there are more, and those appended
    /// should be written first.
    pub async fn run(&mut self, protocol: Protocol, output: &mut Vec<u8>) -> bool {
        loop {
            self.write_answered(output);
            if self.slots.is_empty() {
                break;
            }
            if output.len() >= OUTPUT_BYTES {
                return true;
            }
            self.execute(protocol, output).await;
        }
        self.answers.clear();
        self.answers.shrink_to(OUTPUT_BYTES);
        self.commands.clear(OUTPUT_BYTES);
        self.portion = usize::MAX;
        false
    }

    /// What a member says of itself, if it answers.
    pub async fn status(&mut self, member: usize) -> Option<NodeStatus> {
        self.remote.status(member).await
    }

    /// For each database its keys, and those that expire, as far as a member knows: nothing if it does not say so soon.
    pub async fn sizes(&mut self, member: usize) -> Vec<[u64; 2]> {
        self.remote.read_from(Some(member));
        let sizes = timeout(SIZES_TIME, self.ask(&Command::DbSizes)).await;
        self.remote.read_from(None);
        let Ok(Ok(sizes)) = sizes else { return Vec::new() };
        let Ok(Outcome::Values(sizes)) = Outcome::parse(&sizes) else { return Vec::new() };
        let size =
            |size: &[u8]| [0, 1].map(|at| size.as_chunks().0.get(at).map_or(0, |n| u64::from_le_bytes(*n)));
        sizes.iter().map(|value| size(value.unwrap_or_default())).collect()
    }

    /// Whether a reply holds room that others may wait for, until [`Self::written`].
    pub fn holds_room(&self) -> bool {
        self.remote.holds_room()
    }

    /// [`Remote::look_time`].
    pub(super) fn look_time(&self) -> Option<std::time::Duration> {
        self.remote.look_time()
    }

    /// All replies were written.
    pub fn written(&mut self) {
        self.remote.release();
    }

    /// Appends the replies that are there, up to the next request that needs the group.
    fn write_answered(&mut self, output: &mut Vec<u8>) {
        while let Some(Slot::Here(range)) = self.slots.front() {
            output.extend_from_slice(&self.answers[range.clone()]);
            self.slots.pop_front();
        }
    }

    /// Appends the reply to that request.
    fn write_next(
        &mut self,
        said: Result<Outcome<'_>, &RequestError>,
        protocol: Protocol,
        output: &mut Vec<u8>,
    ) {
        self.write_answered(output);
        let Some(Slot::There(Asked { name, shape, .. })) = self.slots.pop_front() else { return };
        self.count -= 1;
        let reply = match (shape, said) {
            // The usual ones, without a copy.
            (Shape::Ok, Ok(Outcome::Done)) => return output.extend_from_slice(b"+OK\r\n"),
            (Shape::Bulk, Ok(Outcome::Value(value))) => return write_bulk(value, output),
            (_, Ok(outcome)) => shape.reply(&name, outcome),
            (_, Err(error)) => Reply::Error(error_text(error)),
        };
        self.note_error(&reply);
        write_reply(&reply, protocol, output);
    }

    fn note_error(&mut self, reply: &Reply) {
        if let Reply::Error(text) = reply {
            let kind = text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_');
            self.errors.push(kind.take(32).collect());
        }
    }

    /// Asks the group for what comes next, and appends the replies; or finds that it has to ask for less.
    async fn execute(&mut self, protocol: Protocol, output: &mut Vec<u8>) {
        let count = self.count.min(self.portion);
        let command = self.commands.join(row(&self.slots, count), count);
        let verb = match self.kind {
            Kind::Reads => Verb::Read,
            Kind::Short => Verb::Write,
            Kind::Alone => KvStore::verb(command),
        };
        let result = match self.remote.request_as(verb, command).await {
            Ok(result) => result,
            // A leader that does not know one of them refuses all.
            Err(RequestError::Full | RequestError::Refused) if count > 1 => return self.portion = 1,
            Err(error) => return (0..count).for_each(|_| self.write_next(Err(&error), protocol, output)),
        };
        // What cannot be read is none of the outcomes that a shape tells.
        let read = |result| Outcome::parse(result).unwrap_or(Outcome::Invalid);
        match read(&result) {
            outcome if count == 1 => self.write_next(Ok(outcome), protocol, output),
            outcome if self.kind == Kind::Reads && is_too_long(&outcome) => {
                (self.portion, self.reads_max) = (count / 2, count / 2)
            }
            Outcome::Results(results) if results.iter().count() == count => {
                results.iter().for_each(|result| {
                    self.write_next(Ok(read(result.unwrap_or_default())), protocol, output)
                });
                if count >= self.reads_max {
                    self.reads_max = self.reads_max.saturating_mul(2);
                }
            }
            _ => (0..count).for_each(|_| self.write_next(Ok(Outcome::Invalid), protocol, output)),
        }
    }
}

/// Whether this, or any of several results, did not fit.
fn is_too_long(outcome: &Outcome<'_>) -> bool {
    match outcome {
        Outcome::Failure(failure) => *failure == Failure::ResultTooLong,
        Outcome::Results(results) => results
            .iter()
            .flatten()
            .any(|result| matches!(Outcome::parse(result), Ok(Outcome::Failure(Failure::ResultTooLong)))),
        _ => false,
    }
}

/// Where the next `count` commands are.
fn row(slots: &VecDeque<Slot>, count: usize) -> Range<usize> {
    let asked = slots.iter().filter_map(|slot| match slot {
        Slot::There(asked) => Some(asked.command.clone()),
        Slot::Here(_) => None,
    });
    asked.take(count).reduce(|row, next| row.start..next.end).unwrap_or_default()
}

/// What is said of a request that failed.
fn error_text(error: &RequestError) -> String {
    match error {
        RequestError::TryAgain { .. } => format!("TRYAGAIN {error}"),
        RequestError::Unknown { .. } | RequestError::SessionLost | RequestError::Superseded => {
            format!("UNKNOWN {error}")
        }
        RequestError::Full => format!("OOM {}", Failure::OutOfMemory),
        RequestError::Refused => TOO_NEW.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::remote::Room;
    use crate::store::session::Group;
    use electrode_replica::node::config::ClusterConfig;
    use std::sync::Arc;

    #[test]
    fn nothing_of_long_requests_and_answers_stays() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let group = Group::new(&ClusterConfig::new(1, vec![([127, 0, 0, 1], 1).into()]));
            let remote = Remote::open(Arc::new(group), 0, Room::default()).await.unwrap();
            let mut pipeline = Pipeline::new(remote);
            pipeline.answered(&Reply::Bulk(vec![0; 1 << 20]), Protocol::Resp2);
            let mut output = Vec::new();
            assert!(!pipeline.run(Protocol::Resp2, &mut output).await);
            assert!(output.len() > 1 << 20);
            let kept = pipeline.answers.capacity() + pipeline.commands.capacity();
            assert!(kept <= 2 * OUTPUT_BYTES, "{kept} bytes");
        });
    }
}
