//! The watchers that this member serves (L22). The job owns them together with the state, because their queries are application code.
//!
//! A channel is soft state. Its client keeps the cursors too, and opens it again at any member. Each poll arrives as a
//! linearizable read, so a watcher never meets a state that is older than one that it has seen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId};

use super::job::{Answer, Read, ReadKind};
use crate::core::context::Context;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::core::sessions::Caller;
use crate::digest::HashChain;
use crate::machine::{Changes, Invalidations, RequestKind, StateMachine, catch_app_panic};
use crate::wire::watch::{
    self, Delivery, Edit, Event, HEADER_BYTES_MAX, History, Outcome, Poll, QUERY_BYTES_MAX,
    RESPONSE_BYTES_MAX, WATCHERS_MAX,
};

/// A channel without a poll for this long is dropped. A client polls at least once per second.
const IDLE_NS: u64 = 10_000_000_000;
/// A batch takes further events up to this size, which keeps it among the leader's short results.
const BATCH_BYTES: usize = 60 << 10;
/// The size of all batches that are kept until their clients acknowledge them. If another one is lost, its channel closes.
const KEPT_BYTES_MAX: usize = 16 << 20;
const CAUSE_BYTES_MAX: usize = 160;

#[derive(Debug)]
struct Watcher {
    query: Vec<u8>,
    /// The key whose invalidation the watcher waits for, or `None` while its query is due.
    key: Option<u64>,
}

#[derive(Debug, Default)]
struct Channel {
    token: u64,
    history: History,
    /// The number and the time of the latest poll.
    request: u64,
    polled_at: u64,
    watchers: BTreeMap<u64, Watcher>,
    /// The watchers whose queries are due, in turn. It may name some that were removed.
    due: VecDeque<u64>,
    batches: u64,
    /// The events of the last batch, until the client acknowledges them.
    kept: Vec<u8>,
    /// The poll that waits for a change.
    parked: Option<Read>,
}

/// The applied state, as a job lends it to the watchers.
pub(super) struct Applied<'a, M> {
    pub machine: &'a M,
    pub op: OpNumber,
    /// The longest result that needs no fragments.
    pub datagram_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Watches {
    me: ReplicaId,
    plants: PlantedBugs,
    /// The time and the history at the start of the job.
    pub(super) now: u64,
    pub(super) history: History,
    /// By the ID of the client's session.
    channels: BTreeMap<u64, Channel>,
    /// The key, client and ID of each watcher that waits.
    waiting: BTreeSet<(u64, u64, u64)>,
    /// The clients whose parked polls have due watchers.
    woken: VecDeque<u64>,
    count: usize,
    kept_bytes: usize,
    /// Yields tokens that no other process has given out.
    tokens: HashChain,
    expires_at: u64,
    /// The latest error of the state machine.
    pub(in crate::core) failure: Option<String>,
}

impl Watches {
    pub(super) fn new(ctx: &Context) -> Self {
        Self {
            me: ctx.config.me,
            plants: ctx.config.plants,
            now: ctx.now,
            history: History::default(),
            channels: BTreeMap::new(),
            waiting: BTreeSet::new(),
            woken: VecDeque::new(),
            count: 0,
            kept_bytes: 0,
            tokens: HashChain::seeded(ctx.start_id),
            expires_at: 0,
            failure: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Makes the queries due that wait for one of these keys.
    pub(super) fn wake(&mut self, invalidations: &Invalidations) {
        let Self { channels, waiting, woken, .. } = self;
        let mut wake = |(_, client, id): (u64, u64, u64)| {
            let channel = channels.get_mut(&client).expect("a waiting watcher has a channel");
            channel.watchers.get_mut(&id).expect("a waiting watcher is in its channel").key = None;
            if channel.due.is_empty() && channel.parked.is_some() {
                woken.push_back(client);
            }
            channel.due.push_back(id);
        };
        if invalidations.all {
            return std::mem::take(waiting).into_iter().for_each(wake);
        }
        for &key in &invalidations.keys {
            waiting.extract_if((key, 0, 0)..=(key, u64::MAX, u64::MAX), |_| true).for_each(&mut wake);
        }
    }

    /// Drops the channels of clients that have vanished.
    pub(crate) fn expire(&mut self, now: u64) {
        if now >= self.expires_at {
            self.expires_at = now + IDLE_NS / 10;
            let idle = self.channels.iter().filter(|(_, channel)| now >= channel.polled_at + IDLE_NS);
            Vec::from_iter(idle.map(|(client, _)| *client)).into_iter().for_each(|client| self.close(client));
        }
    }

    /// Drops all channels, because another state has replaced the one that their cursors and batches come from.
    pub(super) fn clear(&mut self) {
        while let Some((&client, _)) = self.channels.first_key_value() {
            self.close(client);
        }
    }

    /// Takes the callers of all parked polls.
    pub(crate) fn unpark(&mut self) -> impl Iterator<Item = Caller> {
        self.channels.values_mut().filter_map(|channel| Some(channel.parked.take()?.caller))
    }

    fn close(&mut self, client: u64) {
        let Some(mut channel) = self.channels.remove(&client) else { return };
        self.release_batch(&mut channel);
        while let Some((&id, _)) = channel.watchers.first_key_value() {
            self.remove(client, &mut channel, id);
        }
    }

    fn release_batch(&mut self, channel: &mut Channel) {
        self.kept_bytes -= std::mem::take(&mut channel.kept).len();
    }

    fn remove(&mut self, client: u64, channel: &mut Channel, id: u64) {
        if let Some(watcher) = channel.watchers.remove(&id) {
            self.count -= 1;
            watcher.key.map(|key| self.waiting.remove(&(key, client, id)));
        }
    }

    /// Handles a poll whose read is confirmed. Returns `None` if it gets no reply.
    pub(super) fn serve(
        &mut self,
        poll: &Read,
        state: &Applied<'_, impl StateMachine>,
        may_continue: &mut impl FnMut() -> bool,
    ) -> Option<Answer> {
        let Caller { client, request, .. } = poll.caller;
        let (header, edits) = watch::parse::<Poll, Edit<'_>>(&poll.query)?;
        if self.channels.get(&client).is_some_and(|channel| request < channel.request) {
            return None;
        }
        let Some(mut channel) = self.take_channel(poll.caller, header) else {
            return Some(self.delivery(&Channel::default(), state, &[]));
        };
        (channel.request, channel.polled_at, channel.parked) = (request, self.now, None);
        let mut events = self.edit(client, &mut channel, &edits);
        if channel.kept.is_empty() {
            self.add_batch(poll, &mut channel, state, &mut events, may_continue);
        } else {
            events.extend(&channel.kept);
        }
        if events.is_empty() && edits.is_empty() && channel.due.is_empty() && !channel.watchers.is_empty() {
            // The query is a slice of a larger buffer, which must not stay alive.
            channel.parked = Some(Read { query: Bytes::copy_from_slice(&poll.query), ..*poll });
            self.channels.insert(client, channel);
            return Some(Answer::Unchanged);
        }
        Some(self.respond(client, channel, state, &events))
    }

    /// Runs the due queries of the next woken channel. Returns its poll if that gets a reply.
    pub(super) fn serve_woken(
        &mut self,
        state: &Applied<'_, impl StateMachine>,
        may_continue: &mut impl FnMut() -> bool,
    ) -> Option<(Read, Answer)> {
        let client = self.woken.pop_front()?;
        let poll = self.channels.get_mut(&client)?.parked.take()?;
        let (mut channel, mut events) = (self.channels.remove(&client)?, Vec::new());
        self.add_batch(&poll, &mut channel, state, &mut events, may_continue);
        if !events.is_empty() {
            return Some((poll, self.respond(client, channel, state, &events)));
        }
        self.woken.extend((!channel.due.is_empty()).then_some(client));
        channel.parked = Some(poll);
        self.channels.insert(client, channel);
        None
    }

    /// Takes out the channel that a poll continues or opens. Returns `None` if the client has to open another.
    fn take_channel(&mut self, caller: Caller, poll: Poll) -> Option<Channel> {
        let is_continued = self.channels.get(&caller.client).is_some_and(|channel| {
            let is_named =
                poll.token == channel.token || poll.token == 0 && caller.request == channel.request;
            let can_repeat = !channel.kept.is_empty() && poll.batches == channel.batches - 1;
            let misses_nothing = poll.batches == channel.batches
                || can_repeat
                || self.plants.has(PlantedBug::LostBatchIsSkipped);
            is_named && misses_nothing && channel.history == self.history
        });
        if !is_continued {
            self.close(caller.client);
            self.tokens = self.tokens.word(caller.client);
            let (token, history) = (self.tokens.value() | 1, self.history);
            return (poll.token == 0).then(|| Channel { token, history, ..Channel::default() });
        }
        let mut channel = self.channels.remove(&caller.client)?;
        if poll.batches == channel.batches || self.plants.has(PlantedBug::LostBatchIsSkipped) {
            self.release_batch(&mut channel);
        }
        Some(channel)
    }

    /// Adds and removes watchers, and returns the events for those that it refuses. A repeated edit has no effect.
    fn edit(&mut self, client: u64, channel: &mut Channel, edits: &[Edit<'_>]) -> Vec<u8> {
        let mut refusals = Vec::new();
        for &Edit { watcher: id, query } in edits {
            let mut refuse = |outcome| watch::push(&mut refusals, Event { watcher: id, outcome });
            match query {
                None => self.remove(client, channel, id),
                Some(_) if channel.watchers.contains_key(&id) => {}
                Some(query) if query.len() > QUERY_BYTES_MAX => {
                    refuse(Outcome::QueryTooLong { bytes: query.len() })
                }
                Some(_) if self.count >= WATCHERS_MAX => refuse(Outcome::TooManyWatchers),
                Some(query) => {
                    self.count += 1;
                    channel.watchers.insert(id, Watcher { query: query.to_vec(), key: None });
                    channel.due.push_back(id);
                }
            }
        }
        if channel.due.len() > 2 * channel.watchers.len() {
            let due = channel.watchers.iter().filter(|(_, watcher)| watcher.key.is_none());
            channel.due = due.map(|(id, _)| *id).collect();
        }
        refusals
    }

    /// Runs due queries, at least one, and appends their events as the channel's next batch.
    fn add_batch(
        &mut self,
        poll: &Read,
        channel: &mut Channel,
        state: &Applied<'_, impl StateMachine>,
        events: &mut Vec<u8>,
        may_continue: &mut impl FnMut() -> bool,
    ) {
        // Only the leader can send a result in fragments.
        let result_bytes = match poll.kind {
            ReadKind::Leader => BATCH_BYTES,
            _ => poll.caller.result_bytes_max(state.datagram_bytes).min(BATCH_BYTES),
        };
        let (client, start) = (poll.caller.client, events.len());
        // Watchers of one key often have the same cursor, so a query's result also serves its equal successors.
        let mut last: Option<(Vec<u8>, Result<Changes, String>)> = None;
        for turn in 0..channel.due.len() {
            let Some(id) = channel.due.pop_front_if(|_| turn == 0 || may_continue()) else { break };
            let Some(watcher) = channel.watchers.get_mut(&id).filter(|watcher| watcher.key.is_none()) else {
                continue;
            };
            last.take_if(|(query, _)| *query != watcher.query);
            let (_, changes) = last.get_or_insert_with(|| {
                (watcher.query.clone(), self.run_query(state.machine, &watcher.query))
            });
            let outcome = match changes {
                Ok(Changes::Pending(key)) => {
                    watcher.key = Some(key.hash());
                    self.waiting.insert((key.hash(), client, id));
                    continue;
                }
                Ok(Changes::Ready { response, .. }) if response.len() > RESPONSE_BYTES_MAX => {
                    Outcome::ResponseTooLong { bytes: response.len() }
                }
                Ok(Changes::Ready { next, .. }) if next.len() > QUERY_BYTES_MAX => {
                    Outcome::QueryTooLong { bytes: next.len() }
                }
                Ok(Changes::Ready { response, next }) => Outcome::Ready { response, next },
                Ok(Changes::Refused) => Outcome::Refused,
                Err(cause) => Outcome::Failed { cause: &cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)] },
            };
            let end = events.len();
            watch::push(events, Event { watcher: id, outcome });
            if end > start && HEADER_BYTES_MAX + events.len() > result_bytes {
                events.truncate(end);
                channel.due.push_front(id);
                break;
            }
            match outcome {
                Outcome::Ready { next, .. } => {
                    next.clone_into(&mut watcher.query);
                    channel.due.push_back(id);
                }
                _ => self.remove(client, channel, id),
            }
        }
        let batch = &events[start..];
        channel.batches += u64::from(!batch.is_empty());
        if self.kept_bytes + batch.len() <= KEPT_BYTES_MAX {
            self.kept_bytes += batch.len();
            channel.kept = batch.to_vec();
        }
    }

    fn run_query(&mut self, machine: &impl StateMachine, query: &[u8]) -> Result<Changes, String> {
        let changes = catch_app_panic(|| match machine.check(query, RequestKind::Read) {
            Some(RequestKind::Read) => machine.watch(query),
            _ => Ok(Changes::Refused),
        });
        changes
            .unwrap_or(Ok(Changes::Refused))
            .map_err(|error| self.failure.insert(error.to_string()).clone())
    }

    /// Returns the response to a poll. It puts the channel back, or closes it if it has no watcher left.
    fn respond<M>(
        &mut self,
        client: u64,
        mut channel: Channel,
        state: &Applied<'_, M>,
        events: &[u8],
    ) -> Answer {
        if channel.watchers.is_empty() {
            self.release_batch(&mut channel);
            return self.delivery(&Channel::default(), state, events);
        }
        let answer = self.delivery(&channel, state, events);
        self.channels.insert(client, channel);
        answer
    }

    fn delivery<M>(&self, channel: &Channel, state: &Applied<'_, M>, events: &[u8]) -> Answer {
        let (history, applied) = match self.plants.has(PlantedBug::WatcherMissesRecovery) {
            true => Default::default(),
            false => (self.history, state.op.0),
        };
        let Channel { token, batches, .. } = *channel;
        let mut result = watch::begin(Delivery { member: self.me.0, token, batches, history, applied });
        result.extend(events);
        Answer::Long(result.into())
    }
}

#[cfg(test)]
mod tests;
