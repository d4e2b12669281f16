//! What the replica wants done, carried out in order.

use std::net::SocketAddr;

use electrode::types::OpNumber;
use electrode::{Endpoint, Round};

use super::diagnostics::report;
use super::inbox::Inbox;
use super::local::Local;
use super::persistence::EventSink;
use super::{Driver, DriverError, send_to};
use crate::core::plant::Plant;
use crate::core::{Action, GateRole};
use crate::machine::StateMachine;
use crate::wire::codec;

impl<M: StateMachine> Driver<M> {
    /// A round of this replica's log: one tag for all, for its acks are cumulative (F9).
    fn round(&self, first: OpNumber, last: OpNumber, commit: OpNumber) -> Round {
        // M1.
        let all_voters = self.replica.electorate_at(last);
        let voters = all_voters.voters().intersection(self.replica.config().others());
        Round {
            first,
            last,
            commit,
            tag: 0,
            targets: self.peers,
            voters: if self.plants.has(Plant::P20) { self.peers } else { voters },
            // A majority of all, of which the leader is one (L4).
            threshold: if self.plants.has(Plant::A6) { 1 } else { all_voters.quorum() as u32 - 1 },
            independent: false,
        }
    }

    pub(super) fn act(&mut self) -> Result<(), DriverError> {
        loop {
            // Requests first: those that come together share a batch.
            if let Some(action) = self.saving.next.take()
                && !self.save(action)?
            {
                return Ok(());
            }
            self.send_calls()?;
            if !self.plants.has(Plant::P23) {
                self.read_cache.update(&mut self.endpoint, &mut self.replica, self.timer.start_ns);
            }
            let Self { replica, endpoint, inbox: Inbox { observer, local, .. }, .. } = self;
            if let Some(sent) = replica.next_replies(|to, replies| {
                let observed = replies.inspect(|reply| {
                    if let Some(observer) = observer {
                        observer.action(&Action::Reply { to, bytes: reply.to_vec().into() });
                    }
                });
                send_replies(endpoint, local, to, observed)
            }) {
                sent?;
                continue;
            }
            let Some(action) = self.replica.next_action() else { return Ok(()) };
            if let Some(observer) = &mut self.inbox.observer {
                observer.action(&action);
            }
            match action {
                Action::Prepare { first, last, commit, payload } => {
                    let targets = self.replica.prepare_targets(last).intersection(self.peers);
                    let round = Round { targets, ..self.round(first, last, commit) };
                    self.endpoint.elec_broadcast(&round, &payload)?;
                    self.broadcast.push(last);
                }
                Action::Resend { first, last, commit, payload, targets } => {
                    self.inbox.path_mtu.doubt(targets);
                    let round = self.round(first, last, commit);
                    self.endpoint.resend(&round, targets, &payload)?;
                }
                Action::CommitNotice { commit } => self.endpoint.send_commit(commit, self.peers)?,
                Action::AskTails { number, targets } => {
                    let own = self.endpoint.ask_tails(number, targets)?;
                    self.replica.on_tail(self.replica.config().me, self.replica.view(), number, own);
                }
                Action::Send { to, message } => {
                    send_to(&mut self.endpoint, &mut self.inbox.events, to, &codec::encode(&message))?
                }
                Action::Reply { to, bytes } => {
                    send_replies(&mut self.endpoint, &mut self.inbox.local, to, [&*bytes])?
                }
                Action::OpenGate { role, view, leader, last_op, .. } => {
                    if self.endpoint.keeps_log() {
                        // The kernel says from now on that all this is held.
                        self.storage.poll()?;
                    }
                    if self.plants.has(Plant::A4) {
                        self.endpoint.gate().freeze(&mut |_| {})?;
                    }
                    match role {
                        GateRole::Lead => self.endpoint.gate().lead(view, last_op)?,
                        GateRole::Follow => self.endpoint.gate().follow(view, leader, last_op)?,
                    };
                    // L12: from now on this replica acknowledges, and owes that to its leader.
                    self.replica.on_leader_heard(self.endpoint.now_ns());
                }
                Action::FollowPlaces => self.follow_places(),
                Action::Freeze => {
                    self.inbox.path_mtu.doubt(self.peers);
                    self.freeze()?;
                }
                Action::SaveState { .. } | Action::SavePast(_) | Action::SaveMember { .. } => {
                    self.saving.next = Some(action);
                }
                Action::LogAppend(entry) => self.storage.enqueue(&entry)?,
                Action::InstallLog { view, keep, snapshot, entries } => {
                    // A log must not be found without the record of how its view started (D17).
                    self.save_history(true);
                    self.storage.install(view, keep, snapshot, &entries)?;
                }
                Action::StoreSnapshot { op, bytes } => self.storage.snapshot(op, bytes)?,
                // Otherwise whoever logs does so.
                Action::Acknowledge { op } if !self.endpoint.keeps_log() => self.endpoint.acknowledge(op)?,
                Action::Acknowledge { .. } => {}
                Action::EncodeSnapshot(mut snapshot) => {
                    self.background.supervise(&mut snapshot.image, snapshot.in_parts.then_some(snapshot.op));
                    if snapshot.in_parts {
                        self.encoder.write(snapshot);
                    } else if let Some(snapshot) = self.storage.write_snapshot(snapshot)? {
                        self.encoder.encode(snapshot);
                    }
                }
                Action::ExpectIncarnation { peer, incarnation } => {
                    self.endpoint.expect_incarnation(peer, incarnation);
                }
                Action::Warn(warning) => report(warning, &self.endpoint, &mut self.inbox.events),
                Action::Say(news) => self.inbox.events.news(news),
                Action::Fatal(fatal) => {
                    // What is queued tells the others why.
                    self.endpoint.flush()?;
                    return Err(fatal.into());
                }
            }
        }
    }

    /// U1 to U3: freeze, drain, and only then read when the leader was heard last.
    fn freeze(&mut self) -> Result<(), DriverError> {
        // What was said before is said in the view that it belongs to.
        self.endpoint.flush()?;
        self.freeze_gate()?;
        self.replica.on_frozen(self.endpoint.now_ns(), self.endpoint.last_leader_ns());
        Ok(())
    }

    pub(super) fn freeze_gate(&mut self) -> Result<(), DriverError> {
        let now = self.endpoint.now_ns();
        let Self { endpoint, replica, inbox, storage, .. } = self;
        let mut sink = EventSink { replica, storage: &mut **storage, inbox, now, kept: Ok(()) };
        let frozen = endpoint.gate().freeze(&mut |event| sink.take(&event));
        sink.kept?;
        frozen?;
        Ok(())
    }
}

/// Clients in this process have port 0.
fn send_replies<'a>(
    endpoint: &mut Endpoint,
    local: &mut Option<Local>,
    to: SocketAddr,
    replies: impl IntoIterator<Item = &'a [u8]>,
) -> electrode::Result<()> {
    if to.port() != 0 {
        return endpoint.send_messages(to, replies);
    }
    if let Some(local) = local {
        local.reply(to, replies.into_iter());
    }
    Ok(())
}
