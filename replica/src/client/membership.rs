//! The client for online membership changes.

mod address_check;
mod probe;
mod recovery;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use electrode::MEMBERS_MAX;
use electrode::auth::Key;
use electrode::types::ReplicaId;

use self::address_check::{AddressCheck, Intent};
use self::probe::MemberProbe;
use super::local_listeners::Candidates;
use super::session::{Group, random_id};
use super::socket::{Socket, SocketSet, open_socket};
use super::status_client::{StatusClient, leader};
use super::status_report::node_statuses;
use crate::ambient;
use crate::config::key_file::{KeyFile, KeyFileError};
pub use crate::core::identity::{Recovery, RecoveryError};
use crate::wire::address::MemberAddresses;
use crate::wire::info::Version;
use crate::wire::message::{ChangeStatus, Packet};
use crate::wire::recovery::{Datagram, Proven, Step};

/// The interval between requests. Each request lets the leader advance the change by one step.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait before reporting that no member responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a listing waits for more members after the latest one has responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
/// The shortest interval between progress reports that differ only in their numbers.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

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
    #[error(
        "no leader responded: the group may lack a quorum, have full volumes, or run a version without this operation"
    )]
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
    /// The group's [protocol version](Membership::upgrade) according to this member. `None` if it is down.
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

/// Changes a group's membership. It must run on a member's host, and in a group with keys be able to read the members' key file.
/// Only [`list`](Self::list) works with the client key alone.
///
/// A member joins with [`add_learner`](Self::add_learner), becomes a voter with [`promote`](Self::promote), a
/// learner again with [`demote`](Self::demote), and leaves with [`forget`](Self::forget). Each change blocks
/// until it completes, and is idempotent.
///
/// The existing members learn a new member's address from their logs. Only the new member needs it in its own
/// group: list it in that member's cluster.toml with `votes = false`, or call `set_address`. Start that member with
/// [`Builder::bootstrap`](crate::Builder::bootstrap).
///
/// # Examples
///
/// ```no_run
/// # use electrode_replica::{Group, Membership};
/// let group = Group::load_partial("cluster.toml")?;
/// let mut members = Membership::connect(&group)?.progress(|status| eprintln!("{status}"));
/// members.add_learner(3, "10.0.0.4:7100".parse()?)?; // Then start it at that address.
/// members.promote(3)?;
/// members.demote(1)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "reconfiguration", alias = "ConfChange")]
pub struct Membership {
    socket: Arc<dyn Socket>,
    group: Group,
    /// The members that this host reaches at another address than the one that they advertise.
    local_addresses: Vec<(usize, SocketAddr)>,
    listeners: Option<Box<Candidates>>,
    timeout: Duration,
    dry_run: bool,
    on_progress: Box<dyn FnMut(&str) + Send>,
    /// Returns the members' current key, which a rotation may change during a long command.
    pub(crate) member_key: Box<dyn Fn() -> Result<Option<Key>, KeyFileError> + Send>,
    /// Whether a member has reported a protocol version at which requests carry proofs. Release 0.2.0 would drop them.
    needs_proof: bool,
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
    pub fn connect(config: &crate::config::Group) -> io::Result<Self> {
        let group = Group::with_key_of(config).map_err(io::Error::other)?;
        let socket = Arc::new(SocketSet::new(open_socket(&group)?));
        let path = config.key_file.as_deref().map(std::path::absolute).transpose()?;
        let load = |path: &_| KeyFile::load(path).map(|file| file.keys().sends_with().clone());
        let member_key = Box::new(move || path.as_deref().map(load).transpose());
        Ok(Self {
            listeners: Candidates::of(config).map(Box::new),
            member_key,
            ..Self::with_socket(socket, group)
        })
    }

    pub(crate) fn with_socket(socket: Arc<dyn Socket>, group: Group) -> Self {
        Self {
            socket,
            group,
            local_addresses: Vec::new(),
            listeners: None,
            timeout: Self::TIMEOUT,
            dry_run: false,
            on_progress: Box::new(|_| ()),
            member_key: Box::new(|| Ok(None)),
            needs_proof: false,
        }
    }

    /// Sets the timeout of each change.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// If `true`, only checks whether changes are possible.
    #[must_use]
    pub fn dry_run(self, enabled: bool) -> Self {
        Self { dry_run: enabled, ..self }
    }

    /// Sets a callback that reports what a change is waiting for.
    #[must_use]
    pub fn progress(self, on_progress: impl FnMut(&str) + Send + 'static) -> Self {
        Self { on_progress: Box::new(on_progress), ..self }
    }

    /// During `work`, contacts the members on this host at their listen addresses, whatever the members report.
    fn with_listen_addresses<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let Some(listeners) = &self.listeners else { return work(self) };
        let advertised = self.group.members().to_vec();
        self.local_addresses = listeners.confirm(Arc::clone(&self.socket));
        self.set_addresses(advertised.clone());
        let result = work(self);
        self.local_addresses.clear();
        self.set_addresses(advertised);
        result
    }

    fn set_addresses(&self, mut addresses: Vec<SocketAddr>) {
        for (member, local) in &self.local_addresses {
            addresses.get_mut(*member).into_iter().for_each(|address| *address = *local);
        }
        self.group.update_addresses(&addresses, &MemberAddresses::default());
    }

    /// Returns the group as currently known.
    #[doc(hidden)]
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
        self.list_within(RESPONSE_TIMEOUT)
    }

    /// Like [`Self::list`], but waits up to `timeout` for the first response.
    ///
    /// # Errors
    ///
    /// Fails if the socket fails.
    pub fn list_within(&mut self, timeout: Duration) -> io::Result<Vec<Member>> {
        let mut probe = MemberProbe::new(&self.group);
        let mut deadline = ambient::now() + timeout;
        while ambient::now() < deadline
            && self.group.active().iter().any(|member| !probe.responders.contains_key(&member))
        {
            let before = probe.responders.len();
            self.poll_members(&mut probe, None, |_, _| ())?;
            if probe.responders.len() > before {
                deadline = ambient::now() + STRAGGLER_TIMEOUT;
            }
        }
        Ok(probe.members())
    }

    /// Adds a learner, which replicates the log but does not vote. `member` is the next unused index, or that of a stopped
    /// learner, whose index then goes to the new address. If the member is at `address` already, nothing changes, even
    /// if it has become a voter since.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Refused`] if the index belongs to a voter or a running learner at another address. Otherwise as
    /// for [`Self::promote`].
    #[doc(alias = "add_member")]
    pub fn add_learner(&mut self, member: usize, address: SocketAddr) -> Result<Change, MembershipError> {
        self.set_address(member, address, Intent::Add)
    }

    /// Promotes a learner to a voter, once it has caught up.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete.
    #[doc(alias = "add_voter")]
    pub fn promote(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.set_voter(member, true)
    }

    /// Demotes a voter to a learner. It keeps replicating until it is stopped.
    ///
    /// # Errors
    ///
    /// Fails if the change is refused, no leader responds, or the socket fails. After
    /// [`MembershipError::TimedOut`], the change may still complete.
    #[doc(alias = "remove_voter")]
    pub fn demote(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.set_voter(member, false)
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
        match self.promote(new)? {
            Change::Done => self.demote(old),
            Change::Possible => Ok(Change::Possible),
        }
    }

    /// Changes a member's address, once it has stopped at the old one.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Refused`] if there is no such member. Otherwise as for [`Self::promote`].
    #[doc(alias = "set_address", alias = "update_member")]
    pub fn move_to(&mut self, member: usize, address: SocketAddr) -> Result<Change, MembershipError> {
        self.set_address(member, address, Intent::Move)
    }

    /// Removes a member for good, after demoting it if it votes. It then gets no traffic and holds back neither log compaction nor
    /// upgrades. If it still runs, it stops. Its ID and its address cannot be used again.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if the other voters do not form a quorum, or if the group needs [`Self::upgrade`] first. Otherwise as for
    /// [`Self::demote`].
    #[doc(alias = "remove_member", alias = "remove_node")]
    pub fn forget(&mut self, member: usize) -> Result<Change, MembershipError> {
        self.request(Step::Remove { member: id(member)?, dry_run: self.dry_run })
    }

    /// Moves the group to the newest protocol version. This cannot be undone: older releases can no longer join or open a data
    /// directory. A new group needs no upgrade if all its members start with this release.
    ///
    /// # Errors
    /// [`MembershipError::TimedOut`] if a voter or a running learner runs an older release, and
    /// [`MembershipError::Refused`] if the leader runs one. That leader still moves the group to the newest version that it knows.
    pub fn upgrade(&mut self) -> Result<Change, MembershipError> {
        let change = self.request(Step::Upgrade { dry_run: self.dry_run })?;
        match self.list()?.iter().filter_map(|member| member.protocol_version).max() {
            Some(version) if change == Change::Done && version < Version::LATEST.0 => {
                Err(MembershipError::Refused(format!(
                    "the group stays at protocol version {version}, because its leader runs an older release: upgrade all members first"
                )))
            }
            _ => Ok(change),
        }
    }

    /// Transfers leadership to the voter `to`, or to any up-to-date voter, and returns the new leader. A
    /// [dry run](Self::dry_run) changes nothing, and returns the current leader.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if `to` is not a voter or does not catch up in time, and [`MembershipError::NoLeader`]
    /// if there is no leader.
    pub fn transfer_leadership(&mut self, to: Option<usize>) -> Result<usize, MembershipError> {
        let to = to.map(id).transpose()?;
        self.list()?;
        let client = StatusClient::with_socket(Arc::clone(&self.socket), self.group.clone());
        let find_leader = || {
            let statuses =
                node_statuses(&client.reports(RESPONSE_TIMEOUT, random_id(), |all| leader(all).is_some())?);
            leader(&statuses).map(|leader| (leader.view, leader.id.index())).ok_or(MembershipError::NoLeader)
        };
        if !self.dry_run {
            self.request(Step::Transfer { view: find_leader()?.0, to })?;
        }
        Ok(find_leader()?.1)
    }

    /// Lets the voter `member` lead although its state is known to differ. Use this if no voter may lead. **Its state
    /// then replaces that of the members that differ from it**, so acknowledged results can change. If the member's state
    /// is not known to differ, nothing changes.
    ///
    /// # Errors
    /// [`MembershipError::Refused`] if the member does not respond, is a learner, or has a leader from which it repairs itself.
    pub fn accept_state(&mut self, member: usize) -> Result<Change, MembershipError> {
        if !self.list()?.get(member).is_some_and(|member| member.answers) {
            return Err(MembershipError::Refused(format!("replica {member} does not respond")));
        }
        self.request(Step::AcceptState { member: id(member)?, dry_run: self.dry_run })
    }

    fn set_voter(&mut self, member: usize, votes: bool) -> Result<Change, MembershipError> {
        self.request(Step::Vote { member: id(member)?, votes, dry_run: self.dry_run })
    }

    fn set_address(
        &mut self,
        member: usize,
        to: SocketAddr,
        intent: Intent,
    ) -> Result<Change, MembershipError> {
        let member = id(member)?;
        let check = AddressCheck::new(intent, member, to);
        self.request_checked(Step::Move { member, to, dry_run: self.dry_run }, Some(check))
    }

    fn request(&mut self, step: Step) -> Result<Change, MembershipError> {
        self.request_checked(step, None)
    }

    fn request_checked(
        &mut self,
        step: Step,
        check: Option<AddressCheck>,
    ) -> Result<Change, MembershipError> {
        let (start, mut waiting_for, mut reported_no_leader) = (ambient::now(), None, false);
        let timeout = if self.dry_run { self.timeout.min(2 * RESPONSE_TIMEOUT) } else { self.timeout };
        let mut probe = MemberProbe::new(&self.group);
        probe.check = check;
        let (nonce, mut reported_at) = (probe.nonce, ambient::now());
        while ambient::elapsed(start) < timeout {
            let (mut status, mut leader) = (None, None);
            let key = match self.proof_key() {
                // The group may have reached the version that needs the key through this very request.
                Err(_) if matches!(step, Step::Upgrade { .. }) => None,
                key => key.map_err(|error| {
                    MembershipError::Refused(format!("this change needs the members' key: {error}"))
                })?,
            };
            // Only the leader acts on the request. The other members supply its address.
            self.poll_members(&mut probe, Some((step, key.as_ref())), |packet, from| match packet {
                // The reply to a membership change; `status` is its status.
                Packet::ChangeReply(reply)
                    if reply.nonce == nonce && reply.status != ChangeStatus::NotLeader =>
                {
                    (status, leader) = (Some((reply.status, reply.text.to_owned())), Some(from));
                }
                _ => {}
            })?;
            if let Some((check, (_, text))) = probe.check.as_mut().zip(status.as_ref()) {
                check.on_progress(text);
            }
            let objection = leader.and_then(|leader| probe.objection_of(leader));
            match status {
                Some((ChangeStatus::Done, _)) => return Ok(Change::Done),
                Some(_) if objection.is_some() => {
                    return Err(MembershipError::Refused(objection.unwrap_or_default()));
                }
                Some((ChangeStatus::Possible, _)) if self.dry_run => return Ok(Change::Possible),
                // This responds to the dry run of an objection that has ended.
                Some((ChangeStatus::Possible, _)) => {}
                Some((ChangeStatus::Refused, text)) => return Err(MembershipError::Refused(text)),
                Some((_, text)) if waiting_for.as_ref() != Some(&text) => {
                    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
                    if waiting_for
                        .as_deref()
                        .is_none_or(|before| without_digits(before) != without_digits(&text))
                        || ambient::elapsed(reported_at) > PROGRESS_INTERVAL
                    {
                        (self.on_progress)(&text);
                        reported_at = ambient::now();
                    }
                    waiting_for = Some(text);
                }
                None if waiting_for.is_none()
                    && ambient::elapsed(start) > RESPONSE_TIMEOUT
                    && !reported_no_leader =>
                {
                    reported_no_leader = true;
                    (self.on_progress)("no leader has responded yet");
                }
                _ => {}
            }
        }
        let make_error = if self.dry_run { MembershipError::Refused } else { MembershipError::TimedOut };
        Err(waiting_for.map_or(MembershipError::NoLeader, make_error))
    }

    fn proof_key(&self) -> Result<Option<Key>, KeyFileError> {
        if self.needs_proof { (self.member_key)() } else { Ok(None) }
    }

    /// Sends every member a probe and the change, if any, then handles responses for one [`POLL_INTERVAL`].
    fn poll_members(
        &mut self,
        probe: &mut MemberProbe,
        step: Option<(Step, Option<&Key>)>,
        mut on_packet: impl FnMut(Packet<'_>, SocketAddr),
    ) -> io::Result<()> {
        let (mut packet, mut buffer) = (Vec::new(), [0; 2048]);
        for member in self.group.active().iter() {
            let change =
                step.and_then(|(step, key)| Some(probe.request(member, step)?.proven_with(key).encode()));
            for payload in change.into_iter().chain([probe.inspect_request().encode(), probe.list_request()])
            {
                self.group.encode_payload(&payload, &mut packet);
                self.socket.send_datagram(&packet, self.group.members()[member.index()])?;
            }
        }
        let end = ambient::now() + POLL_INTERVAL;
        while ambient::now() < end {
            let Some((length, from)) = self.socket.receive_from(&mut buffer, end)? else { continue };
            let datagram = self.group.decrypt(&mut buffer[..length]);
            match self.group.parse(datagram) {
                Some(Packet::MemberList(list)) => probe.on_member_list(&list, from),
                Some(Packet::AdminResponse(response)) => probe.on_inspected(&response),
                Some(other) => on_packet(other, from),
                None => {}
            }
        }
        let members = probe.members();
        self.needs_proof = members.iter().any(|member| member.protocol_version >= Some(Version::FIFTH.0));
        self.set_addresses(members.iter().map(|member| member.address).collect());
        self.group.mark_removed(probe.removed);
        Ok(())
    }
}

fn id(member: usize) -> Result<ReplicaId, MembershipError> {
    let refused = || {
        MembershipError::Refused(format!(
            "there is no replica {member}: a group has at most {MEMBERS_MAX} members"
        ))
    };
    (member < MEMBERS_MAX).then_some(ReplicaId(member as u8)).ok_or_else(refused)
}
