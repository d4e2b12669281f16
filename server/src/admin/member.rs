//! The `member` command: lists and changes the voters, learners and addresses of a running group.

mod file;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use electrode_replica::Group;
use electrode_replica::{Change, ConfigError, Member, Membership, MembershipError, RoleName};

use super::AdminError;
use super::connect::{self, NamespaceError};
use super::progress::{self, CatchUpDisplay};
use crate::store::client::Client;
use electrode_replica::internal::client::{RESPONSE_TIMEOUT, leader, voters};

/// List or change the members of a running group.
///
/// Run this on the host of any replica. Before a change of voters, quorums of both the old and the new voters must
/// acknowledge a new op within twice `leader_timeout_ms`. A member that is recovering, is lagging or has a stalled disk
/// does not count. A command that was refused or interrupted can be repeated.
///
/// A change of addresses updates only the local cluster.toml, and takes effect even if that file is read-only. Run
/// `member save` on the other hosts. It needs one running member that the file already lists.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// The group's cluster.toml.
    #[arg(long, global = true, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Only check whether the change is possible.
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Timeout in seconds. A change in progress may still complete afterwards.
    #[arg(long, global = true, value_name = "S", default_value_t = Membership::TIMEOUT.as_secs(), value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub timeout_s: u64,
    /// Network namespace from which to connect to the group.
    #[arg(long, global = true, value_name = "PATH")]
    pub netns: Option<PathBuf>,
    /// The operation.
    #[command(subcommand)]
    pub request: MemberRequest,
}

/// Requests of `member`.
#[derive(Debug, Subcommand)]
pub enum MemberRequest {
    /// List the voters and learners with their addresses.
    List,
    /// Promote replica N to voter once it has caught up. With ADDRESS, add it as a new member first.
    Add {
        /// Replica index.
        #[arg(value_name = "N")]
        id: usize,
        /// Address of the new member, such as 10.0.0.4:7100. It is sent to all replicas and written to cluster.toml.
        #[arg(value_parser = parse_address)]
        address: Option<SocketAddr>,
        /// Add it as a learner, which replicates the log but does not vote.
        #[arg(long, requires = "address")]
        learner: bool,
    },
    /// Remove replica N from the voters. It remains a learner; `member forget` removes it for good.
    Remove {
        /// Replica index.
        #[arg(value_name = "N")]
        id: usize,
    },
    /// Promote replica NEW to voter, then remove OLD, which may be permanently down.
    Replace {
        /// The voter to remove.
        #[arg(value_name = "OLD")]
        old: usize,
        /// The replica to promote.
        #[arg(value_name = "NEW")]
        new: usize,
        /// Address of NEW, if it is a new member.
        #[arg(value_parser = parse_address)]
        address: Option<SocketAddr>,
    },
    /// Change the address of replica N. Stop the replica first.
    Move {
        /// Replica index.
        #[arg(value_name = "N")]
        id: usize,
        /// New address, such as 10.0.0.9:7100. It is also written to cluster.toml.
        #[arg(value_parser = parse_address)]
        address: SocketAddr,
    },
    /// Update cluster.toml with the members that were added or moved.
    Save,
    /// Remove replica N for good. It gets no more traffic, and its ID and address cannot be used again.
    Forget {
        /// Replica index.
        #[arg(value_name = "N")]
        id: usize,
    },
    /// Move the group to the newest protocol version. Older releases can then no longer run in it.
    Upgrade,
    /// Let replica N lead although its state is known to differ, if no voter may lead. Its state then replaces that of the others.
    AcceptState {
        /// Replica index.
        #[arg(value_name = "N")]
        id: usize,
    },
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(
        |_| "expected an address such as 10.0.0.4:7100 or [fd00::4]:7100. To use a host name, put it in every cluster.toml",
    )
}

/// An error of `member`.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Reach(#[from] NamespaceError),
    /// A socket operation failed.
    #[error("cannot reach the group: {0}")]
    Io(#[from] io::Error),
    /// No member has this index.
    #[error("there is no replica {id}: IDs are 0 to {}. Add a new one with `member add {members} ADDRESS`", members - 1)]
    NoSuchReplica { id: usize, members: usize },
    /// The old and the new replica are the same.
    #[error("replica {0} cannot replace itself")]
    Same(usize),
    /// No replica responds.
    #[error("no replica responds, so the current voters are unknown")]
    Silent,
    /// The membership change failed.
    #[error("replica {id} {what}: {source}{}", crate::server::hints::membership(source))]
    Unchanged {
        id: usize,
        /// The outcome, such as "remains a voter".
        what: &'static str,
        source: MembershipError,
    },
    /// The group has stored the change, but cluster.toml could not be updated.
    #[error("cannot write the addresses to {}: {source}. The group has stored them; once the file is writable, run `member save`", path.display())]
    Save { path: PathBuf, source: io::Error },
}

/// Runs the request and waits until the change is complete.
pub(crate) fn run(args: &MemberArgs) -> Result<(), AdminError> {
    let mut connection = Connection::connect(args)?;
    match args.request {
        MemberRequest::List => connection.list()?,
        MemberRequest::Save => connection.save(None)?,
        MemberRequest::Add { id, address, learner } => _ = connection.add(id, address, !learner)?,
        MemberRequest::Remove { id } => _ = connection.set_voter(connection.check_id(id)?, false)?,
        MemberRequest::Move { id, address } => {
            _ = connection.set_address(connection.check_id(id)?, address, Membership::move_to)?
        }
        MemberRequest::Replace { old, new, .. } if old == new => return Err(MemberError::Same(old).into()),
        MemberRequest::Replace { old, new, address } => {
            connection.check_id(old)?;
            match connection.add(new, address, true)? {
                Change::Done => _ = connection.set_voter(old, false)?,
                Change::Possible => println!("Replica {old} would then be removed from the voters."),
            }
        }
        MemberRequest::Forget { id } => connection.forget(id).map_err(AdminError::Other)?,
        MemberRequest::AcceptState { id } => {
            let unchanged = |source| MemberError::Unchanged { id, what: "is unchanged", source };
            let change = connection.group.accept_state(connection.check_id(id)?).map_err(unchanged)?;
            connection.print_change(id, change, "may lead");
        }
        MemberRequest::Upgrade => match connection.group.upgrade().map_err(AdminError::other)? {
            Change::Done => println!("The group runs the newest protocol version."),
            Change::Possible => println!("Dry run: the group can move to the newest protocol version."),
        },
    }
    Ok(())
}

/// A connection to the group, and its member list.
struct Connection<'a> {
    args: &'a MemberArgs,
    config: Group,
    group: Membership,
    members: Vec<Member>,
}

impl<'a> Connection<'a> {
    fn connect(args: &'a MemberArgs) -> Result<Self, MemberError> {
        let config = Group::clone(&connect::load(&args.config)?);
        connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
        let mut group = Membership::connect(&config)?.timeout(Duration::from_secs(args.timeout_s));
        let members = group.list()?;
        // A change takes minutes to time out, so print the client key hint with the first progress message.
        let mut hint_config = members.iter().all(|member| !member.answers).then(|| config.clone());
        let group = group.dry_run(args.dry_run).progress(move |text| {
            progress::note(text);
            if let Some(config) = hint_config.take() {
                super::client_key::print_hint(&config);
            }
        });
        Ok(Self { args, config, group, members })
    }

    fn check_id(&self, id: usize) -> Result<usize, MemberError> {
        let members = self.members.len();
        (id < members).then_some(id).ok_or(MemberError::NoSuchReplica { id, members })
    }

    fn add(&mut self, id: usize, to: Option<SocketAddr>, as_voter: bool) -> Result<Change, MemberError> {
        let Some(to) = to else { return self.set_voter(self.check_id(id)?, true) };
        match self.set_address(id, to, Membership::add_learner)? {
            Change::Done if as_voter => self.set_voter(id, true),
            Change::Done if self.members.get(id).is_some_and(|member| member.votes) => {
                println!("Replica {id} remains a voter until you run `member remove {id}`.");
                Ok(Change::Done)
            }
            change => Ok(change),
        }
    }

    fn forget(&mut self, id: usize) -> Result<(), Box<dyn std::error::Error>> {
        // `answers` is true for the members that responded.
        if self.members.iter().all(|member| member.protocol_version < Some(3))
            && self.members.iter().any(|member| member.answers)
        {
            return Err("this needs protocol version 3: run `paxos-demo member upgrade` first".into());
        }
        let id = self.check_id(id)?;
        let unchanged = |source| MemberError::Unchanged { id, what: "was not removed", source };
        let change = self.group.forget(id).map_err(unchanged)?;
        self.print_change(id, change, "is removed for good");
        Ok(self.warn_of_few_voters(id)?)
    }

    fn set_address(
        &mut self,
        id: usize,
        address: SocketAddr,
        request: fn(&mut Membership, usize, SocketAddr) -> Result<Change, MembershipError>,
    ) -> Result<Change, MemberError> {
        let unchanged = |source| MemberError::Unchanged { id, what: "was not assigned that address", source };
        let change = request(&mut self.group, id, address).map_err(unchanged)?;
        self.print_change(id, change, &format!("is at {address}"));
        if !self.args.dry_run {
            let start_hint = match self.members.get(id) {
                Some(_) => {
                    "its data directory; if it has none, use --replace (--bootstrap only if no replica ever ran with this index)"
                }
                None => "--bootstrap",
            };
            self.members = self.group.list()?;
            let file = match self.save(Some(id)) {
                Ok(()) => "a copy of that file",
                Err(MemberError::Save { path, source }) => {
                    eprintln!(
                        "note: {} was not written: {source}. The group has stored the address. Add it to every cluster.toml, or run \
                         `member save` on a writable copy",
                        path.display()
                    );
                    "the updated cluster.toml"
                }
                Err(error) => return Err(error),
            };
            if !self.members.get(id).is_some_and(|member| member.answers) {
                println!("Start replica {id} there, with {file} and {start_hint}.");
            }
        }
        Ok(change)
    }

    fn set_voter(&mut self, id: usize, as_voter: bool) -> Result<Change, MemberError> {
        let display =
            (as_voter && !self.args.dry_run).then(|| CatchUpDisplay::start(self.group.group().clone()));
        let (change, done, what) = match as_voter {
            true => (self.group.promote(id), "is a voter", "was not promoted to voter"),
            false if self.members[id].removed => (Ok(Change::Done), "is removed for good", ""),
            false => (self.group.demote(id), "is a learner", "remains a voter"),
        };
        drop(display);
        let change = change.map_err(|source| MemberError::Unchanged { id, what, source })?;
        self.print_change(id, change, done);
        if !as_voter {
            self.warn_of_few_voters(id)?;
        }
        Ok(change)
    }

    fn warn_of_few_voters(&mut self, removed: usize) -> io::Result<()> {
        if self.group.list()?.iter().enumerate().filter(|(id, member)| member.votes && *id != removed).count()
            < 3
        {
            let has = if self.args.dry_run { "would have" } else { "now has" };
            eprintln!(
                "The group {has} fewer than three voters: it is unavailable whenever one of them is down."
            );
        }
        Ok(())
    }

    fn print_change(&self, id: usize, change: Change, what: &str) {
        match change {
            Change::Possible => println!("Dry run: the change is possible. After it, replica {id} {what}."),
            Change::Done if self.args.dry_run => println!("Replica {id} {what} already."),
            Change::Done => println!("Replica {id} {what}."),
        }
    }

    /// Returns the addresses for cluster.toml. A member with a host name keeps it, unless it has just been `moved`.
    fn addresses_to_save(&self, moved: Option<usize>) -> Vec<SocketAddr> {
        let mut addresses = self.group.group().members().to_vec();
        for id in self.config.host_names.addresses.keys().filter(|id| Some(**id) != moved) {
            addresses[*id] = self.config.replicas[*id];
        }
        addresses
    }

    fn save(&self, moved: Option<usize>) -> Result<(), MemberError> {
        let (path, addresses) = (&self.args.config, self.addresses_to_save(moved));
        if !self.members.iter().any(|member| member.answers) {
            return Err(MemberError::Silent);
        }
        if addresses == self.config.replicas {
            println!("{} is up to date.", path.display());
            if self.members.iter().any(|member| !member.answers) {
                // Members withhold such an address after their restart (M12).
                println!("Only the address of a member that does not respond may be outdated.");
            }
        } else if self.args.dry_run {
            println!("{} would be written.", path.display());
        } else {
            file::save(path, &self.config, &addresses)
                .map_err(|source| MemberError::Save { path: path.clone(), source })?;
            println!("{} was written.", path.display());
        }
        Ok(())
    }

    fn list(&self) -> Result<(), MemberError> {
        let (config, group) = (&self.config, self.group.group());
        let statuses = Client::open(group.clone())?.statuses(RESPONSE_TIMEOUT)?;
        if statuses.iter().all(Option::is_none) {
            return Err(MemberError::Silent);
        }
        let (voters, leader) =
            (voters(&statuses, config.voters()), leader(&statuses).map(|leader| leader.id.index()));
        for (id, (status, address)) in statuses.iter().zip(group.members()).enumerate() {
            let role = if voters.contains(&id) { "voter" } else { "learner" };
            let state = match status.as_ref().map(|status| status.replica.role) {
                _ if leader == Some(id) => "leader",
                None => "does not respond",
                Some(RoleName::Follower | RoleName::Leader) => "follower",
                Some(_) => "not ready",
            };
            let shown_address = if config.replicas.get(id) == Some(address) {
                config.display_address(id)
            } else {
                address.to_string()
            };
            match self.members.get(id).is_some_and(|member| member.removed) {
                true => println!("replica {id} {shown_address}: removed"),
                false => println!("replica {id} {shown_address}: {role}, {state}"),
            }
        }
        if self.addresses_to_save(None) != config.replicas {
            eprintln!("{} is out of date: update it with `member save`", self.args.config.display());
        }
        Ok(())
    }
}
