//! What becomes of each request of a connection.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::watch::WatchState;
use crate::redis::catalog::{self, Entry, How};
use crate::redis::databases::{Keys, Words, in_database};
use crate::redis::local::NO_AUTH;
use crate::redis::optimistic::{self, Step};
use crate::redis::outcome::{Refusal, Rest};
use crate::redis::transaction::{Transaction, WATCHED_MAX};
use crate::redis::wire::{Reply, short_request};
use crate::redis::{keys, scripts};

fn not_in_multi(name: &str) -> Refusal {
    Refusal::Said(format!("ERR {} inside MULTI is not allowed", name.to_ascii_uppercase()))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Queues the next request if it is a short one of the last command, and there is nothing more to it; its length.
    pub(super) fn queue_short(&mut self, input: &[u8]) -> Option<usize> {
        let entry = self.last.filter(|_| self.transaction.is_none() && self.client.is_let_in())?;
        let mut arguments = Default::default();
        let (count, length) = short_request(input, &self.progress, &mut arguments)?;
        let (name, rest) = arguments[..count].split_first()?;
        let is_same = name.eq_ignore_ascii_case(entry.name.as_bytes()) && entry.takes(rest);
        (is_same && self.queue(entry, rest).ok()?).then_some(length)
    }

    /// Adds a command of the store to those that wait; false if they have to go first.
    fn queue(&mut self, entry: &'static Entry, rest: Rest<'_>) -> Result<bool, Refusal> {
        let How::Store(translate) = entry.how else { return Err(Refusal::Unknown) };
        self.last = Some(entry);
        let words = Words::new(self.client.database, entry.keys, rest);
        let words = words.get();
        let (command, shape) = translate(&words)?;
        self.pipeline
            .add(entry.name.into(), &in_database(self.client.database, command), shape)
            .map_err(Refusal::Said)
    }

    /// Answers a request or queues it; false if it is the last one.
    pub(super) async fn execute(&mut self, name: &str, arguments: Rest<'_>) -> io::Result<bool> {
        let rest = &arguments[1..];
        // A web page can have a browser send these, with commands behind them.
        if matches!(name, "post" | "host:") {
            return Ok(false);
        }
        let said = match catalog::find(name, rest) {
            _ if !self.client.is_let_in() && !matches!(name, "auth" | "hello" | "quit" | "reset") => {
                Err(Refusal::Plain(NO_AUTH))
            }
            Ok(entry @ Entry { how: How::Store(_), .. }) if self.transaction.is_none() => loop {
                match self.queue(entry, rest) {
                    Ok(true) => return Ok(true),
                    Ok(false) => self.settle().await?,
                    Err(refusal) => break Err(refusal),
                }
            },
            Ok(entry) => {
                // What was asked before is executed before, and answered in the language of before.
                if !matches!(name, "ping" | "echo" | "select") {
                    self.settle().await?;
                }
                // On the heap: every request would pay for the room that this takes.
                let said = Box::pin(self.answer(entry, rest)).await;
                // Old answers are not good enough for what is watched: it would have changed before.
                self.pipeline.read_from(
                    (self.reads_here && self.watched.keys.is_empty()).then(|| self.client.replica()),
                );
                if !matches!(entry.how, How::Transaction) && said.is_err() {
                    self.transaction.iter_mut().for_each(Transaction::spoil);
                }
                said
            }
            Err(_) if name == "exec" => {
                (self.transaction, self.watched) = Default::default();
                Err(Refusal::Plain(
                    "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
                ))
            }
            Err(refusal) => {
                self.transaction.iter_mut().for_each(Transaction::spoil);
                Err(refusal)
            }
        };
        if name == "watch" && !rest.is_empty() && self.transaction.is_none() {
            self.watched.record(said.is_ok());
        }
        let reply = said.unwrap_or_else(|refusal| Reply::Error(refusal.text(name, arguments)));
        self.pipeline.answered(&reply, self.client.protocol);
        // A transaction's answer may be long, and others may wait for its room.
        if self.pipeline.is_full() || self.pipeline.holds_room() {
            self.settle().await?;
        }
        Ok(name != "quit")
    }

    /// Answers what does not travel with its neighbours.
    async fn answer(&mut self, entry: &'static Entry, rest: Rest<'_>) -> Result<Reply, Refusal> {
        let (name, database) = (entry.name, self.client.database);
        match (entry.how, &mut self.transaction) {
            (How::Transaction, _) => self.transact(name, rest).await,
            (How::Local(run), _) => {
                self.ask_the_replica(name).await;
                let reply = run(&mut self.client, rest)?;
                match (name, &mut self.transaction) {
                    ("reset" | "quit", _) => {
                        (self.transaction, self.watched, self.reads_here) = Default::default()
                    }
                    ("readonly" | "readwrite", Some(_)) => return Err(not_in_multi(name)),
                    ("readonly" | "readwrite", None) => self.reads_here = name == "readonly",
                    (_, Some(transaction)) => return transaction.answered(reply),
                    (_, None) => {}
                }
                Ok(reply)
            }
            (_, Some(transaction)) => transaction.push(database, entry, rest),
            (How::Walk, None) => keys::answer(&mut self.pipeline, database, rest).await,
            (How::Script, None) => {
                let step = scripts::read(
                    &self.scheduler,
                    &mut self.pipeline,
                    self.client.scripts(),
                    database,
                    name,
                    rest,
                )
                .await?;
                optimistic::one(&self.scheduler, &mut self.pipeline, step).await
            }
            (How::Composed(_) | How::Store(_), None) => {
                optimistic::one(&self.scheduler, &mut self.pipeline, Step::request(database, entry, rest))
                    .await
            }
        }
    }

    /// Finds out what a command tells of it.
    async fn ask_the_replica(&mut self, name: &str) {
        if self.client.wants_status(name) {
            let status = self.pipeline.status(self.client.replica()).await;
            self.client.take_status(status);
        }
        if name == "info" && self.client.status.is_some() {
            self.client.sizes = self.pipeline.sizes(self.client.replica()).await;
        }
    }

    /// MULTI and what belongs to it.
    async fn transact(&mut self, name: &str, rest: Rest<'_>) -> Result<Reply, Refusal> {
        match (name, &mut self.transaction) {
            ("multi", None) => {
                self.transaction =
                    Some(Transaction::new(self.client.database, self.pipeline.command_bytes_max()))
            }
            ("multi", Some(_)) => return Err(Refusal::Plain("ERR MULTI calls can not be nested")),
            ("watch", None) => self.watch(rest).await?,
            ("watch", Some(_)) => return Err(not_in_multi(name)),
            ("unwatch", None) => self.watched = WatchState::default(),
            ("unwatch", Some(transaction)) => return transaction.answered(Reply::OK),
            (_, transaction) => {
                let none = || Refusal::Said(format!("ERR {} without MULTI", name.to_ascii_uppercase()));
                let transaction = transaction.take().ok_or_else(none)?;
                let (before, watched) = (transaction.database, std::mem::take(&mut self.watched));
                let said = match name {
                    "exec" => match watched.abort() {
                        Some(aborted) => aborted,
                        None => {
                            transaction
                                .execute(
                                    &self.scheduler,
                                    &mut self.pipeline,
                                    self.client.scripts(),
                                    &watched.keys,
                                )
                                .await
                        }
                    },
                    _ => Ok(Reply::OK),
                };
                if !matches!(said, Ok(Reply::Array(_))) {
                    self.client.database = before;
                }
                return said;
            }
        }
        Ok(Reply::OK)
    }

    /// From now on EXEC does nothing if one of these keys changes.
    async fn watch(&mut self, keys: Rest<'_>) -> Result<(), Refusal> {
        if self.watched.keys.len() + keys.len() > WATCHED_MAX {
            return Err(Refusal::Said(format!("ERR a connection can watch at most {WATCHED_MAX} keys")));
        }
        let keys = Words::new(self.client.database, Keys::All, keys);
        optimistic::watch(&mut self.pipeline, &keys.get(), &mut self.watched.keys).await.map(drop)
    }
}
