//! Members come, go and move while the group serves: for an operator, or a program that looks after a group.

mod recovery;
mod roll;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::abi::MEMBERS_MAX;
use electrode::types::ReplicaId;

use self::roll::Roll;
use super::session::Group;
use super::socket::{ignore_transient, open_socket};
use crate::config::ClusterConfig;
pub use crate::core::identity::{Recovery, RecoveryError};
use crate::wire::message::{Packet, Standing};
use crate::wire::place::Places;
use crate::wire::recovery::{Datagram, Response, Step};

/// Between two questions: the leader makes a step with each.
const STEP: Duration = Duration::from_millis(10);
/// After which it is said that nobody answers.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a list waits for the rest, once one member has answered.
const STRAGGLERS: Duration = Duration::from_millis(200);
/// Progress that differs in its numbers only is told so often.
const AGAIN: Duration = Duration::from_secs(1);

/// An error from a membership change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The change was refused.
    #[error("{0}")]
    Refused(String),
    /// The change timed out. It may still complete.
    #[error("the membership change timed out: {0}. It may still complete; repeat the request to find out")]
    TimedOut(String),
    /// No leader that supports membership changes responded.
    #[error("no leader responded: the group may lack a quorum, or run a version without this operation")]
    NoLeader,
    /// The socket failed.
    #[error("socket: {0}")]
    Io(#[from] io::Error),
}

/// A member, as returned by [`Membership::list`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's address.
    pub address: SocketAddr,
    /// `true` for a voter, `false` for a learner.
    pub votes: bool,
    /// Whether the member responded.
    pub answers: bool,
    /// Whether it was [removed for good](Membership::forget).
    pub removed: bool,
    /// The group's [protocol version](Membership::upgrade) according to this member. `None` if it is down or runs a release before 0.1.2.
    pub protocol_version: Option<u8>,
}

/// The outcome of a membership change.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The change is committed.
    Done,
    /// A [dry run](Membership::dry_run) found that the change is currently possible.
    Possible,
}

/// Changes a group's membership. It must run on a member's host.
///
/// Each change blocks until it completes, and is idempotent.
///
/// # Examples
///
/// ```no_run
/// # use electrode_replica::{Group, Membership};
/// let group = Group::load("cluster.toml")?;
/// let mut members = Membership::connect(&group)?.progress(|waits| eprintln!("{waits}"));
/// members.move_to(3, "10.0.0.4:7100".parse()?)?; // Adds learner 3. Start it at that address.
/// members.replace(1, 3)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "reconfiguration", alias = "ConfChange")]
pub struct Membership {
    socket: UdpSocket,
    group: Group,
    timeout: Duration,
    only_tries: bool,
    tell: Box<dyn FnMut(&str) + Send>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Membership").field(&self.group.members()).finish()
    }
}

impl Membership {
    /// The default timeout of a change. It allows for a new voter to fetch the state first.
    pub const TIMEOUT: Duration = Duration::from_secs(600);

    /// Opens a socket. The configuration can be outdated, as long as one member's address is correct.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be opened or the key file cannot be loaded.
    pub fn connect(config: &ClusterConfig) -> io::Result<Self> {
        let group = Group::with_key_of(config).map_err(io::Error::other)?;
        let socket = open_socket(&group)?;
        Ok(Self { socket, group, timeout: Self::TIMEOUT, only_tries: false, tell: Box::new(|_| ()) })
    }

    /// Sets the timeout of each change.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// If `true`, only checks whether changes are possible.
    #[must_use]
    pub fn dry_run(self, only_tries: bool) -> Self {
        Self { only_tries, ..self }
    }

    /// Sets a callback that reports what a change is waiting for.
    #[must_use]
    pub fn progress(self, tell: impl FnMut(&str) + Send + 'static) -> Self {
        Self { tell: Box::new(tell), ..self }
    }

    /// Returns the group as currently known.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Lists all members by index, as the responding members report them. If none responds, the list comes
    /// from the configuration.
    ///
    /// # Errors
    ///
    /// Fails if the socket fails.
    pub fn list(&mut self) -> io::Result<Vec<Member>> {
        self.list_within(PATIENCE)
    }

    /// Like [`Self::list`], but waits up to `patience` for the first response.
    ///
    /// # Errors
    ///
    /// Fails if the socket fails.
    pub fn list_within(&mut self, patience: Duration) -> io::Result<Vec<Member>> {
        let mut roll = Roll::new(&self.group);
        let mut deadline = Instant::now() + patience;
        while Instant::now() < deadline
            && self.group.active().iter().any(|member| !roll.heard.contains_key(&member))
        {
            let before = roll.heard.len();
            self.round(&mut roll, None, |_| ())?;
            if roll.heard.len() > before {
                deadline = Instant::now() + STRAGGLERS;
            }
        }
        Ok(roll.members())
    }

    /// Promotes a learner to a voter, once it has caught up.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete.
    #[doc(alias = "promote", alias = "add_voter")]
    pub fn add(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.change_vote(member, true)
    }

    /// Demotes a voter to a learner. It keeps replicating until it is stopped.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete.
    #[doc(alias = "demote", alias = "remove_voter")]
    pub fn remove(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.change_vote(member, false)
    }

    /// Promotes `new`, then demotes `old`, which may be permanently down.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete. If the second step fails, `new` remains
    /// a voter.
    pub fn replace(&mut self, old: usize, new: usize) -> Result<Change, MembershipError> {
        if old == new {
            return Err(MembershipError::Refused(format!("replica {old} cannot replace itself")));
        }
        if old >= self.list()?.len() {
            return Err(MembershipError::Refused(format!("there is no replica {old}")));
        }
        match self.add(new)? {
            Change::Done => self.remove(old),
            Change::Possible => Ok(Change::Possible),
        }
    }

    /// Changes a member's address, once it has stopped at the old one. With the next unused index, adds a
    /// learner.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete.
    #[doc(alias = "add_learner", alias = "learner")]
    pub fn move_to(&mut self, member: usize, address: SocketAddr) -> Result<Change, MembershipError> {
        self.request(Step::Move { member: id(member)?, to: address, dry_run: self.only_tries })
    }

    /// Removes a member for good, after demoting it if it votes. It then gets no traffic and holds back neither log compaction nor
    /// upgrades. If it still runs, it stops. Its ID and its address cannot be used again.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if the other voters are no quorum, or if the group needs [`Self::upgrade`] first. Otherwise as for
    /// [`Self::remove`].
    pub fn forget(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.request(Step::Remove { member: id(member)?, dry_run: self.only_tries })
    }

    /// Moves the group to the newest protocol version. This cannot be undone: older releases can no longer join or open a data
    /// directory. A new group needs no upgrade if all its members start with this release.
    ///
    /// # Errors
    /// [`MembershipError::TimedOut`] if a voter or a running learner has an older release, and [`MembershipError::NoLeader`] if the
    /// leader has.
    pub fn upgrade(&mut self) -> Result<Change, MembershipError> {
        self.request(Step::Upgrade { dry_run: self.only_tries })
    }

    fn change_vote(&mut self, member: usize, votes: bool) -> Result<Change, MembershipError> {
        self.request(Step::Vote { member: id(member)?, votes, dry_run: self.only_tries })
    }

    fn request(&mut self, step: Step) -> Result<Change, MembershipError> {
        let (since, mut waits, mut is_silent) = (Instant::now(), None, false);
        let timeout = if self.only_tries { self.timeout.min(2 * PATIENCE) } else { self.timeout };
        let mut roll = Roll::new(&self.group);
        let (nonce, mut told_at) = (roll.nonce, Instant::now());
        while since.elapsed() < timeout {
            let mut answer = None;
            // Only who leads does anything about it, and the others know where that one is.
            self.round(&mut roll, Some(step), |packet| match packet {
                Packet::VoteAnswer(said) if said.nonce == nonce && said.standing != Standing::NotLeader => {
                    answer = Some((said.standing, said.text.to_owned()));
                }
                _ => {}
            })?;
            match answer {
                Some((Standing::Done, _)) => return Ok(Change::Done),
                Some((Standing::Possible, _)) => return Ok(Change::Possible),
                Some((Standing::Refused, text)) => return Err(MembershipError::Refused(text)),
                Some((_, text)) if waits.as_ref() != Some(&text) => {
                    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
                    if waits.as_deref().is_none_or(|before| words(before) != words(&text))
                        || told_at.elapsed() > AGAIN
                    {
                        (self.tell)(&text);
                        told_at = Instant::now();
                    }
                    waits = Some(text);
                }
                None if waits.is_none() && since.elapsed() > PATIENCE && !is_silent => {
                    is_silent = true;
                    (self.tell)("no leader has responded yet");
                }
                _ => {}
            }
        }
        let why = if self.only_tries { MembershipError::Refused } else { MembershipError::TimedOut };
        Err(waits.map_or(MembershipError::NoLeader, why))
    }

    /// Calls the roll, sends everybody the step, and listens for a [`STEP`].
    fn round(&self, roll: &mut Roll, step: Option<Step>, mut hear: impl FnMut(Packet<'_>)) -> io::Result<()> {
        let (mut packet, mut buffer) = (Vec::new(), [0; 2048]);
        for member in self.group.active().iter() {
            let change = step.map(|step| roll.requests(member, step)).unwrap_or_default();
            for payload in change.into_iter().chain([roll.inspection().encode(), roll.question()]) {
                self.group.encode_payload(&payload, &mut packet);
                ignore_transient(self.socket.send_to(&packet, self.group.members()[member.index()]))?;
            }
        }
        let end = Instant::now() + STEP;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
            let Some((length, from)) = ignore_transient(self.socket.recv_from(&mut buffer))? else {
                continue;
            };
            let datagram = self.group.decrypt(&mut buffer[..length]);
            match self.group.parse(datagram) {
                Some(Packet::Roster(roster)) => roll.hear(&roster, from),
                Some(other) => {
                    roll.on_packet(&other, from);
                    hear(other);
                }
                None => response(datagram).into_iter().for_each(|response| roll.on_inspected(&response)),
            }
        }
        let addresses: Vec<_> = roll.members().iter().map(|member| member.address).collect();
        self.group.follow(&addresses, &Places::default());
        self.group.mark_removed(roll.removed);
        Ok(())
    }
}

fn response(datagram: &[u8]) -> Option<Response> {
    Response::parse(electrode::wire::parse(datagram).ok()?.1)
}

fn id(member: usize) -> Result<ReplicaId, MembershipError> {
    let refused = || {
        MembershipError::Refused(format!(
            "there is no replica {member}: a group has at most {MEMBERS_MAX} members"
        ))
    };
    (member < MEMBERS_MAX).then_some(ReplicaId(member as u8)).ok_or_else(refused)
}
