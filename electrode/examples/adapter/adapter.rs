//! The adapter between the toy library and [`Transport`]. This is the file to copy.
//!
//! `docs/protocol.md` explains the five duties. The library's term is the transport's view, and its log index is
//! the transport's index.

use electrode::transport::{Config, Incoming, PeerState, Transport};
use electrode::types::{ReplicaId, View};

use super::Result;
use super::library::{Body, Message, Node, Storage};

pub struct Adapter {
    pub node: Node,
    pub transport: Transport,
}

impl Adapter {
    pub fn open(mut config: Config, storage: Storage) -> Result<Self> {
        // Duty 5: a member that has run before, but has an empty directory, may have lost acknowledged records.
        config.has_log = storage.term > 0;
        let node = Node::new(config.endpoint.me.index(), storage);
        let mut adapter = Self { node, transport: Transport::open(config)? };
        // Duty 3: the previous process may have acknowledged records that it never stored.
        adapter.append_records()?;
        Ok(adapter)
    }

    /// Handles everything that has arrived. Alternate between this and [`Transport::wait`].
    pub fn poll(&mut self) -> Result<()> {
        self.transport.poll(&mut |_, _| {})?;
        while let Some(incoming) = self.transport.next_incoming() {
            match incoming {
                Incoming::Message(from, bytes) => self.step(from, serde_json::from_slice(&bytes)?)?,
                // Duty 5: the peer may have lost what it acknowledged.
                Incoming::Restarted(peer) => self.node.forget_acks(peer.index()),
                other => eprintln!("warning: {other:?}"),
            }
        }
        while let Some(warning) = self.transport.next_warning() {
            eprintln!("warning: {warning}");
        }
        self.append_records()?;
        self.update_role()?;
        self.replicate()?;
        self.send_messages()
    }

    /// Starts an election. A real library does so in its `tick`, which needs the same steps around it.
    pub fn campaign(&mut self) -> Result<()> {
        // Duty 5: a candidate votes for itself.
        if self.transport.is_recovering() {
            return Ok(());
        }
        self.freeze()?;
        self.node.campaign();
        self.update_role()
    }

    /// Passes a peer's message to the library.
    fn step(&mut self, from: ReplicaId, message: Message) -> Result<()> {
        // Duty 5: a vote would vouch for a log that may lack acknowledged entries.
        let is_vote_request = matches!(message.body, Body::RequestVote { .. });
        if is_vote_request && self.transport.is_recovering() {
            return Ok(());
        }
        // Duty 3: the leader may have counted acks for records that the library has not seen.
        if let Body::Heartbeat { commit } = message.body
            && commit > self.node.last_index()
        {
            self.transport.drain()?;
            self.append_records()?;
            if commit > self.node.last_index() {
                return Ok(()); // The heartbeat counts acks from before a restart.
            }
        }
        // Duty 4: the library may vote, or let a new leader shorten its log.
        if is_vote_request || message.term > self.node.term() {
            self.freeze()?;
        }
        self.node.step(from.index(), message);
        self.update_role()
    }

    /// Duty 4: stops the acks, and gives the library every entry that was acknowledged.
    fn freeze(&mut self) -> Result<()> {
        self.transport.freeze()?;
        self.append_records()
    }

    /// Duty 3: appends and persists the leader's records, and advances the commit index.
    fn append_records(&mut self) -> Result<()> {
        while let Some(record) = self.transport.next_record() {
            // If the log ends in another term, a later leader has replaced this record. The node's current term
            // does not show that: it may have reached the disk before the entries did.
            if self.node.term_at(self.node.last_index()) == Some(record.view.0) {
                let appended = self.node.append(serde_json::from_slice(&record.bytes)?);
                assert_eq!(appended, Some(record.index), "the library refused acknowledged entries");
            }
            // The toy storage is durable at once. With a disk, call this after the sync.
            self.transport.set_persisted(record.view, record.index)?;
        }
        self.node.commit_to(self.transport.commit().min(self.node.last_index()));
        Ok(())
    }

    /// Makes the transport's role match the library's.
    fn update_role(&mut self) -> Result<()> {
        // Duty 4: acknowledge again only if the term, and therefore the leader, is still the same.
        // A library with snapshots must also `leave` if it has discarded any of that leader's entries.
        let view = View(self.node.term());
        let leading = self.transport.leading().map(|(view, _)| view);
        let following = self.transport.following().map(|invitation| invitation.view);
        if leading.or(following) == Some(view) {
            self.transport.resume()?;
        } else if leading.or(following).is_some() {
            self.transport.leave()?;
        }

        // Duty 1: the log already ends with an entry of this term, so every invitation names such an entry.
        if self.node.is_leader() && leading != Some(view) {
            self.transport.lead(view, self.node.last_index())?;
        }

        // Duty 2: a stored entry of the leader's term proves that the whole log is a prefix of the leader's.
        if let Some(invitation) = self.transport.invitation()
            && invitation.view == view
            && self.node.term_at(invitation.index) == Some(view.0)
            && self.node.persisted_index() >= invitation.index
        {
            // If earlier records must be persisted first, this returns `false`, and the next poll tries again.
            self.transport.join()?;
        }
        Ok(())
    }

    /// Duty 1: broadcasts the new entries, invites the followers, and passes their acks to the library.
    fn replicate(&mut self) -> Result<()> {
        let Some((_, sent)) = self.transport.leading() else { return Ok(()) };
        if sent < self.node.last_index() {
            let record = serde_json::to_vec(&self.node.entries_after(sent))?;
            self.transport.broadcast(self.node.last_index(), record);
        }
        for peer in self.node.peers() {
            let id = ReplicaId(peer as u8);
            match self.transport.peer_state(id) {
                // The kernel may have sent this ack, so it must not count as activity for a lease.
                PeerState::Joined { matched } if matched > self.node.matched(peer) => {
                    self.node.on_ack(peer, matched);
                }
                PeerState::Excluded => {
                    self.transport.invite(id);
                    // A peer that does not respond stays excluded.
                    if self.transport.peer_state(id) == PeerState::Invited {
                        self.node.start_catch_up(peer);
                    }
                }
                _ => {}
            }
        }
        self.transport.set_commit(self.node.commit());
        if !self.transport.is_commit_announced() {
            self.transport.announce_commit()?;
        }
        Ok(())
    }

    fn send_messages(&mut self) -> Result<()> {
        for (to, message) in self.node.outbox.drain(..) {
            let to = ReplicaId(to as u8);
            // Duty 1: a follower that has joined gets the entries from the broadcast.
            let has_joined = matches!(self.transport.peer_state(to), PeerState::Joined { .. });
            if !(has_joined && matches!(message.body, Body::Append(_))) {
                self.transport.send(to, &serde_json::to_vec(&message)?);
            }
        }
        Ok(self.transport.flush()?)
    }
}
