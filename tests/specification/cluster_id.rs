//! A separate model of the cluster ID handshake (rule D8), for a group that was bootstrapped twice at the same addresses.
//!
//! The members of the new cluster have applied their first op. The other members restart with data
//! directories of the old cluster. Each side sees unexpected storage IDs (data directory identities), as if
//! the other side had lost its disks. Only the old members may stop. As in the main model, the network is a
//! set of messages that only grows.

use std::collections::BTreeSet;

use stateright::{Checker, Model, Property};

// Cluster IDs.
const NONE: u8 = 0;
const NEW: u8 = 1;
const OLD: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A peer is checked only by its storage ID (P16).
    StorageIdOnly,
    /// A stale announcement of "no cluster ID" is trusted.
    StaleAnnouncement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Message {
    Announce {
        from: usize,
        to: usize,
        cluster_id: u8,
        is_response: bool,
    },
    /// The sender rejects the receiver, because the receiver's storage ID has changed (D6).
    Refused {
        from: usize,
        to: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    cluster_id: u8,
    /// The cluster ID that each peer announced.
    announced: Vec<Option<u8>>,
    stopped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    members: Vec<Member>,
    network: BTreeSet<Message>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Member `at` receives a Hello from a peer that is unknown or has a different storage ID.
    CheckPeer {
        at: usize,
        peer: usize,
    },
    Respond {
        at: usize,
        to: usize,
    },
    Receive(Message),
}

struct HandshakeModel {
    members: usize,
    new_members: usize,
    bug: Bug,
}

impl HandshakeModel {
    fn has_other_cluster_id(state: &Group, at: usize, peer: usize) -> bool {
        let own = state.members[at].cluster_id;
        state.members[at].announced[peer].is_some_and(|cluster_id| cluster_id != NONE && cluster_id != own)
    }

    fn check_peer(&self, state: &mut Group, at: usize, peer: usize) {
        let cluster_id = state.members[at].cluster_id;
        if self.bug == Bug::StorageIdOnly {
            state.network.insert(Message::Refused { from: at, to: peer });
        } else if state.members[at].announced[peer].is_none() {
            state.network.insert(Message::Announce { from: at, to: peer, cluster_id, is_response: false });
        } else if !Self::has_other_cluster_id(state, at, peer) {
            state.network.insert(Message::Refused { from: at, to: peer });
        } else {
            let others =
                (0..self.members).filter(|other| Self::has_other_cluster_id(state, at, *other)).count();
            state.members[at].stopped |= self.members - others < self.members / 2 + 1;
        }
    }

    fn receive(&self, state: &mut Group, message: Message) {
        match message {
            Message::Announce { from, to, cluster_id, is_response } => {
                let is_trusted = is_response || self.bug == Bug::StaleAnnouncement;
                let announced = &mut state.members[to].announced[from];
                if cluster_id != NONE || is_trusted && announced.is_none() {
                    *announced = Some(cluster_id);
                }
            }
            Message::Refused { from, to } => {
                let is_foreign = Self::has_other_cluster_id(state, to, from);
                state.members[to].stopped |= !is_foreign;
            }
        }
    }
}

impl Model for HandshakeModel {
    type State = Group;
    type Action = Step;

    fn init_states(&self) -> Vec<Group> {
        let member = |id| Member {
            cluster_id: if id < self.new_members { NEW } else { OLD },
            announced: vec![None; self.members],
            stopped: false,
        };
        // Before their first op, the new members announced to all peers that they had no cluster ID.
        // Announcements among the new members have no effect and are omitted.
        let announcements = |from| {
            let others = self.new_members..self.members;
            others.map(move |to| Message::Announce { from, to, cluster_id: NONE, is_response: false })
        };
        let network = (0..self.new_members).flat_map(announcements).collect();
        vec![Group { members: (0..self.members).map(member).collect(), network }]
    }

    fn actions(&self, state: &Group, steps: &mut Vec<Step>) {
        let (new, old) = (0..self.new_members, self.new_members..self.members);
        let pairs = new.flat_map(|new| old.clone().flat_map(move |old| [(new, old), (old, new)]));
        steps.extend(pairs.map(|(at, peer)| Step::CheckPeer { at, peer }));
        for &message in &state.network {
            steps.push(Step::Receive(message));
            if let Message::Announce { from, to, is_response: false, .. } = message {
                steps.push(Step::Respond { at: to, to: from });
            }
        }
    }

    fn next_state(&self, last: &Group, step: Step) -> Option<Group> {
        let mut state = last.clone();
        let actor = match step {
            Step::CheckPeer { at, .. } | Step::Respond { at, .. } => at,
            Step::Receive(Message::Announce { to, .. } | Message::Refused { to, .. }) => to,
        };
        if state.members[actor].stopped {
            return None;
        }
        match step {
            Step::CheckPeer { at, peer } => self.check_peer(&mut state, at, peer),
            Step::Respond { at, to } => {
                let cluster_id = state.members[at].cluster_id;
                state.network.insert(Message::Announce { from: at, to, cluster_id, is_response: true });
            }
            Step::Receive(message) => self.receive(&mut state, message),
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NEW_CLUSTER_SURVIVES, |model: &Self, state: &Group| {
                state.members[..model.new_members].iter().all(|member| !member.stopped)
            }),
            Property::sometimes("all old members stop", |model: &Self, state: &Group| {
                state.members[model.new_members..].iter().all(|member| member.stopped)
            }),
        ]
    }
}

const NEW_CLUSTER_SURVIVES: &str = "no new member stops";

#[test]
fn old_directory_cannot_stop_new_cluster() {
    for (members, new_members) in [(3, 2), (4, 3)] {
        let checker = HandshakeModel { members, new_members, bug: Bug::None }.checker().spawn_bfs().join();
        println!("{new_members} new members of {members}: {} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn planted_bugs_are_detected() {
    for (bug, steps) in [(Bug::StorageIdOnly, 2), (Bug::StaleAnnouncement, 3)] {
        let model = || HandshakeModel { members: 3, new_members: 2, bug };
        let found = |steps| crate::counterexample(model(), NEW_CLUSTER_SURVIVES, Some(steps)).is_some();
        assert!(found(steps) && !found(steps - 1), "{bug:?}");
    }
}
