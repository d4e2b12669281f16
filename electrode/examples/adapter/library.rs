//! A toy Raft library, which stands for the library that you adapt. It does no I/O, and knows nothing of Electrode.
//!
//! It has terms, votes, a log and a commit index. It has no timers, snapshots or membership changes.

use serde::{Deserialize, Serialize};

pub const MEMBERS: usize = 3;

#[derive(Copy, Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub term: u64,
    /// `None` in the entry with which a leader starts its term.
    pub value: Option<u64>,
}

/// The leader's entries after the index `previous`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Append {
    previous: u64,
    previous_term: u64,
    entries: Vec<Entry>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Body {
    RequestVote { last_term: u64, last_index: u64 },
    Vote,
    Append(Append),
    Appended { index: u64 },
    Rejected,
    Heartbeat { commit: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Message {
    pub term: u64,
    pub body: Body,
}

/// Stands for a disk: a change counts as persisted at once, and survives the node. A real library must sync
/// each change before the messages that follow from it are sent.
#[derive(Clone, Default)]
pub struct Storage {
    pub term: u64,
    pub voted_for: Option<usize>,
    pub log: Vec<Entry>,
}

enum Role {
    Follower,
    Candidate { voters: [bool; MEMBERS] },
    Leader { matched: [u64; MEMBERS] },
}

pub struct Node {
    id: usize,
    role: Role,
    commit: u64,
    pub storage: Storage,
    /// The messages to send, each with its destination.
    pub outbox: Vec<(usize, Message)>,
}

impl Node {
    pub fn new(id: usize, storage: Storage) -> Self {
        Self { id, role: Role::Follower, commit: 0, storage, outbox: Vec::new() }
    }

    pub fn term(&self) -> u64 {
        self.storage.term
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// Returns the index of the last entry. The first entry has the index 1.
    pub fn last_index(&self) -> u64 {
        self.storage.log.len() as u64
    }

    /// Returns the index up to which the log is synced. The toy storage needs no sync.
    pub fn persisted_index(&self) -> u64 {
        self.last_index()
    }

    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == 0 { Some(0) } else { self.storage.log.get(index as usize - 1).map(|entry| entry.term) }
    }

    pub fn committed_values(&self) -> Vec<u64> {
        self.storage.log[..self.commit as usize].iter().filter_map(|entry| entry.value).collect()
    }

    pub fn peers(&self) -> impl Iterator<Item = usize> + use<> {
        let id = self.id;
        (0..MEMBERS).filter(move |peer| *peer != id)
    }

    pub fn campaign(&mut self) {
        (self.storage.term, self.storage.voted_for) = (self.term() + 1, Some(self.id));
        self.role = Role::Candidate { voters: std::array::from_fn(|member| member == self.id) };
        let (last_term, last_index) = self.last_entry();
        self.peers().for_each(|peer| self.send(peer, Body::RequestVote { last_term, last_index }));
    }

    /// Leader: appends an entry, and sends it to each follower.
    pub fn propose(&mut self, value: u64) {
        assert!(self.is_leader(), "only the leader accepts proposals");
        let previous = self.last_index();
        self.storage.log.push(Entry { term: self.term(), value: Some(value) });
        self.peers().for_each(|peer| self.send(peer, Body::Append(self.entries_after(previous))));
    }

    /// Leader: tells each follower how much of what it has acknowledged is committed.
    pub fn heartbeat(&mut self) {
        let Role::Leader { matched } = self.role else { return };
        for peer in self.peers() {
            self.send(peer, Body::Heartbeat { commit: self.commit.min(matched[peer]) });
        }
    }

    /// Leader: sends an empty `Append`. If the follower rejects it, the leader sends its whole log.
    pub fn start_catch_up(&mut self, peer: usize) {
        self.send(peer, Body::Append(self.entries_after(self.last_index())));
    }

    pub fn entries_after(&self, previous: u64) -> Append {
        let previous_term = self.term_at(previous).expect("the index is in the log");
        Append { previous, previous_term, entries: self.storage.log[previous as usize..].to_vec() }
    }

    /// Leader: returns the index up to which `peer` is known to hold the log.
    pub fn matched(&self, peer: usize) -> u64 {
        if let Role::Leader { matched } = &self.role { matched[peer] } else { 0 }
    }

    /// Leader: records that `peer` holds the log up to `index`.
    pub fn on_ack(&mut self, peer: usize, index: u64) {
        let last_index = self.last_index();
        let Role::Leader { matched } = &mut self.role else { return };
        (matched[self.id], matched[peer]) = (last_index, matched[peer].max(index));
        let mut sorted = *matched;
        sorted.sort_unstable();
        let held_by_majority = sorted[(MEMBERS - 1) / 2];
        // An entry of an earlier term can still be replaced, even if a majority holds it.
        if self.term_at(held_by_majority) == Some(self.term()) {
            self.commit_to(held_by_majority);
        }
    }

    /// Leader: forgets what `peer` has acknowledged.
    pub fn forget_acks(&mut self, peer: usize) {
        if let Role::Leader { matched } = &mut self.role {
            matched[peer] = 0;
        }
    }

    /// Follower: appends the leader's entries, and removes those that conflict with them. Returns the index up
    /// to which the log now matches the leader's, or `None` if the entries do not connect to the log.
    pub fn append(&mut self, Append { previous, previous_term, entries }: Append) -> Option<u64> {
        if self.term_at(previous) != Some(previous_term) {
            return None;
        }
        let mut index = previous;
        for entry in entries {
            if self.term_at(index + 1) != Some(entry.term) {
                assert!(index >= self.commit, "a committed entry would be replaced");
                self.storage.log.truncate(index as usize);
                self.storage.log.push(entry);
            }
            index += 1;
        }
        Some(index)
    }

    pub fn commit_to(&mut self, index: u64) {
        assert!(index <= self.last_index(), "the commit index is beyond the log");
        self.commit = self.commit.max(index);
    }

    pub fn step(&mut self, from: usize, Message { term, body }: Message) {
        if term < self.term() {
            return;
        }
        if term > self.term() {
            (self.storage.term, self.storage.voted_for, self.role) = (term, None, Role::Follower);
        }
        match body {
            Body::RequestVote { last_term, last_index } => {
                let is_up_to_date = (last_term, last_index) >= self.last_entry();
                if is_up_to_date && self.storage.voted_for.is_none() {
                    self.storage.voted_for = Some(from);
                    self.send(from, Body::Vote);
                }
            }
            Body::Vote => self.on_vote(from),
            Body::Append(append) => {
                self.role = Role::Follower;
                let reply = self.append(append).map_or(Body::Rejected, |index| Body::Appended { index });
                self.send(from, reply);
            }
            Body::Appended { index } => self.on_ack(from, index),
            Body::Rejected if self.is_leader() => self.send(from, Body::Append(self.entries_after(0))),
            Body::Rejected => {}
            Body::Heartbeat { commit } => {
                self.role = Role::Follower;
                self.commit_to(commit);
            }
        }
    }

    fn on_vote(&mut self, from: usize) {
        let Role::Candidate { voters } = &mut self.role else { return };
        voters[from] = true;
        if voters.iter().filter(|has_voted| **has_voted).count() > MEMBERS / 2 {
            self.role = Role::Leader { matched: [0; MEMBERS] };
            self.storage.log.push(Entry { term: self.term(), value: None });
            self.peers().for_each(|peer| self.start_catch_up(peer));
        }
    }

    /// Returns the term and the index of the last entry.
    fn last_entry(&self) -> (u64, u64) {
        (self.storage.log.last().map_or(0, |entry| entry.term), self.last_index())
    }

    fn send(&mut self, to: usize, body: Body) {
        self.outbox.push((to, Message { term: self.term(), body }));
    }
}
