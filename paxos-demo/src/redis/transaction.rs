//! MULTI: what a client queues is executed by EXEC as one op, whole or not at all.
//!
//! Nothing of it goes to the group before, so a connection that ends, DISCARD, or a command that is none leaves no trace. The
//! group executes several commands of one op with nothing in between; if all of them read, no op is needed. What was watched goes
//! along, and the group looks whether it changed when it executes them.
//!
//! What the group cannot execute so, or answer within one op, is [executed optimistically](super::optimistic).

use super::catalog::{Entry, How};
use super::databases::{Words, in_database};
use super::optimistic::{self, Scheduler, Step};
use super::outcome::{Refusal, Rest};
use super::pipeline::Pipeline;
use super::scripts::{self, Scripts};
use super::wire::Reply;
use crate::store::admission::scans_too_much;
use crate::store::outcome::SHORT_SHARE_BYTES;
use crate::store::{
    COMMANDS_MAX, Command, KEPT_RESULT_BYTES_MAX, Outcome, SHORT_COMMANDS_MAX, Strings, Watched,
};

/// Keys that a connection watches at most: few enough beside what a transaction may take.
pub const WATCHED_MAX: usize = 4096;
/// What is said of a transaction that changed nothing.
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// What a command takes in the queue besides its words, and what each of these does.
const EACH_BYTES: usize = 16;
/// The longest text of a number.
const NUMBER_BYTES: usize = 20;

/// What was queued since MULTI.
#[derive(Debug)]
pub struct Transaction {
    queue: Vec<Step>,
    bytes: usize,
    bytes_max: usize,
    /// The database that the connection used before.
    pub database: u8,
    /// Something was wrong: EXEC executes nothing.
    is_spoiled: bool,
}

impl Transaction {
    /// Nothing queued yet, on a connection that uses this database.
    pub fn new(database: u8, bytes_max: usize) -> Self {
        Self { queue: Vec::new(), bytes: 0, bytes_max, database, is_spoiled: false }
    }

    /// Queues what was answered without the group.
    pub fn answered(&mut self, reply: Reply) -> Result<Reply, Refusal> {
        self.keep(reply.bytes(), Step::Said(reply))
    }

    /// Queues a command that needs the group.
    pub fn push(&mut self, database: u8, entry: &'static Entry, rest: Rest<'_>) -> Result<Reply, Refusal> {
        let How::Store(translate) = entry.how else {
            let bytes = rest.iter().map(|word| word.len() + EACH_BYTES).sum();
            return self.keep(bytes, Step::request(database, entry, rest));
        };
        let words = Words::new(database, entry.keys, rest);
        let words = words.get();
        let (command, shape) = translate(&words)?;
        let command = in_database(database, command).encoded()?;
        self.keep(command.len(), Step::Command { command, name: entry.name, shape })
    }

    fn keep(&mut self, bytes: usize, step: Step) -> Result<Reply, Refusal> {
        if !self.is_spoiled {
            self.bytes += bytes + EACH_BYTES;
            if self.bytes > self.bytes_max {
                self.spoil();
                return Err(Refusal::Said(format!(
                    "ERR a transaction is limited to {} bytes",
                    self.bytes_max
                )));
            }
            self.queue.push(step);
        }
        Ok(Reply::Simple("QUEUED"))
    }

    /// It will change nothing.
    pub fn spoil(&mut self) {
        (self.is_spoiled, self.queue) = (true, Vec::new());
    }

    /// EXEC.
    pub async fn execute(
        self,
        scheduler: &Scheduler,
        pipeline: &mut Pipeline,
        scripts: &Scripts,
        watched: &Watched,
    ) -> Result<Reply, Refusal> {
        if self.is_spoiled {
            return Err(Refusal::Plain(ABORTED));
        }
        if let Some(commands) = self.commands()
            && !scans_too_much(Strings::new(&commands))
            && is_answered_whole(pipeline, &commands).await?
        {
            let commands = Strings::new(&commands);
            let result = match (watched.is_empty(), commands.is_empty()) {
                (true, true) => Vec::new(),
                (true, false) => pipeline.ask(&Command::Many { commands }).await?,
                (false, _) => {
                    pipeline.ask(&Command::IfUnchanged { watched: &watched.bytes(), commands }).await?
                }
            };
            return Ok(self.reply(&result));
        }
        let (mut steps, mut deferred) = (self.queue, Vec::new());
        for (index, step) in steps.iter_mut().enumerate() {
            if let Step::Request { database, entry: Entry { how: How::Script, name, .. }, rest } = step {
                if *name == "script" {
                    // It is an op of its own, which an aborted transaction must not cause.
                    deferred.push((index, std::mem::take(rest)));
                    *step = Step::Said(Reply::Null);
                    continue;
                }
                let rest: Vec<_> = rest.iter().map(Vec::as_slice).collect();
                *step = match scripts::read(scheduler, pipeline, scripts, *database, name, &rest).await {
                    Ok(step) => step,
                    Err(refusal) if refusal.is_unavailable() => return Err(refusal),
                    Err(refusal) => Step::Said(Reply::Error(refusal.text(name, &[]))),
                };
            }
        }
        let Some(mut replies) = optimistic::together(scheduler, pipeline, steps, watched).await? else {
            return Ok(Reply::NullArray);
        };
        for (index, rest) in deferred {
            let rest: Vec<_> = rest.iter().map(Vec::as_slice).collect();
            let reply = scripts::manage(scheduler, pipeline, scripts, &rest).await;
            replies[index] = reply.unwrap_or_else(|refusal| Reply::Error(refusal.text("script", &[])));
        }
        Ok(Reply::Array(replies))
    }

    /// What is for the group, if it has commands for all of that.
    fn commands(&self) -> Option<Vec<&[u8]>> {
        let there = self.queue.iter().filter(|step| !matches!(step, Step::Said(_)));
        there
            .map(|step| if let Step::Command { command, .. } = step { Some(&command[..]) } else { None })
            .collect()
    }

    /// The reply to EXEC, by the group's result for [`Self::commands`].
    fn reply(self, result: &[u8]) -> Reply {
        let mut results = match Outcome::parse(result) {
            Ok(Outcome::Results(results)) => results.iter().collect(),
            Ok(Outcome::Failure(failure)) => return Reply::Error(format!("EXECABORT {failure}")),
            Ok(Outcome::Absent) => return Reply::NullArray,
            _ => Vec::new(),
        }
        .into_iter();
        let replies = self.queue.into_iter().map(|step| match step {
            Step::Said(reply) => reply,
            Step::Command { name, shape, .. } => {
                let outcome = results.next().flatten().and_then(|result| Outcome::parse(result).ok());
                shape.reply(name, outcome.unwrap_or(Outcome::Invalid))
            }
            Step::Request { .. } | Step::Script(_) | Step::Compile(_) => {
                unreachable!("this step is executed optimistically")
            }
        });
        Reply::Array(replies.collect())
    }
}

/// Whether the group takes so many commands at once, and has room for their results, as long as its values are now.
async fn is_answered_whole(pipeline: &mut Pipeline, encoded: &[&[u8]]) -> Result<bool, Refusal> {
    let commands = encoded.iter().map(|command| Command::parse(command)).collect::<Result<Vec<_>, _>>()?;
    if commands.iter().all(Command::is_read) {
        return Ok(commands.len() <= COMMANDS_MAX);
    }
    // SCAN has no keys, and returns what there is room for.
    let returned: Vec<_> = commands
        .iter()
        .filter(|command| !command.has_short_result())
        .filter_map(Command::keys)
        .flatten()
        .collect();
    let shares = commands.len() + returned.len();
    if returned.is_empty() || shares > SHORT_COMMANDS_MAX {
        return Ok(shares <= SHORT_COMMANDS_MAX);
    }
    let mut bytes = shares * SHORT_SHARE_BYTES;
    // A value grows by no more than the commands that name its key are long.
    for (command, encoded) in commands.iter().zip(encoded).filter(|(command, _)| command.grows()) {
        let keys = command.keys().unwrap_or_default();
        bytes += returned.iter().filter(|key| keys.contains(key)).count() * encoded.len().max(NUMBER_BYTES);
    }
    pipeline.read_from(None);
    let questions: Vec<_> = returned.iter().map(|key| Command::Strlen { key }).collect();
    let lengths = pipeline.ask_many(&questions).await?;
    let Outcome::Results(lengths) = Outcome::parse(&lengths)? else { return Ok(false) };
    for length in lengths.iter().flatten() {
        let Outcome::Integer(length) = Outcome::parse(length)? else { return Ok(false) };
        bytes += length as usize;
    }
    Ok(bytes < KEPT_RESULT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::catalog::find;
    use crate::store::KvStore;

    /// Room for all of a transaction.
    const ROOM: usize = 10_000;

    fn push(transaction: &mut Transaction, line: &str) -> Result<Reply, Refusal> {
        let words: Vec<&[u8]> = line.split(' ').skip(1).map(str::as_bytes).collect();
        transaction.push(0, find(line.split(' ').next().unwrap(), &words)?, &words)
    }

    #[test]
    fn all_of_it_is_one_command() {
        let mut transaction = Transaction::new(0, ROOM);
        for line in ["set k 5", "incr k", "get k", "incr other"] {
            assert_eq!(push(&mut transaction, line), Ok(Reply::Simple("QUEUED")));
        }
        transaction.answered(Reply::Simple("PONG")).unwrap();
        let (commands, mut result) = (transaction.commands().unwrap(), Vec::new());
        KvStore::default()
            .apply(&Command::Many { commands: Strings::new(&commands) }.encoded().unwrap(), &mut result);
        let expected = [
            Reply::OK,
            Reply::Integer(6),
            Reply::Bulk(b"6".to_vec()),
            Reply::Integer(1),
            Reply::Simple("PONG"),
        ];
        assert_eq!(transaction.reply(&result), Reply::Array(expected.into()));
    }

    #[test]
    fn a_queue_is_bounded_whatever_is_in_it() {
        let ways: [fn(&mut Transaction) -> _; 3] =
            [|it| push(it, "incr k"), |it| push(it, "randomkey"), |it| it.answered(Reply::OK)];
        for queue in ways {
            let mut transaction = Transaction::new(0, ROOM);
            assert!((0..=ROOM / EACH_BYTES).any(|_| queue(&mut transaction).is_err()));
            assert!(transaction.is_spoiled && transaction.queue.is_empty());
        }
    }
}
