//! Generates the cluster.toml of the group that `adopt` creates.
//!
//! The old file lists the initial voters, even if all were replaced since. The survivor's state has the actual membership.

use std::io;
use std::path::{Path, PathBuf};

use electrode::types::ReplicaId;
use electrode_replica::Group;
use electrode_replica::internal::config::create_config;
use electrode_replica::internal::core::Voters;
use electrode_replica::internal::wire::MemberAddresses;
use toml_edit::{ArrayOfTables, DocumentMut, Table, value};

/// A member of the new group.
pub(super) struct Member {
    old_index: usize,
    address: String,
    is_voter: bool,
}

/// Returns the new members, voters first. Once the voters have changed, the state no longer distinguishes
/// learners from removed members, so all non-voters except `survivor` are left out.
pub(super) fn members(
    old: &Group,
    applied_voters: Option<Voters>,
    addresses: &MemberAddresses,
    survivor: Option<usize>,
) -> io::Result<Vec<Member>> {
    let voters = applied_voters.unwrap_or(Voters::initial(old.voters())).voters();
    let learners = (0..old.replicas.len() as u8)
        .map(ReplicaId)
        .filter(|id| !voters.contains(*id) && (applied_voters.is_none() || survivor == Some(id.index())));
    let member = |id: ReplicaId| {
        let address = address(old, addresses, id).ok_or_else(|| {
            io::Error::other(format!("replica {id} is a voter, but the old configuration does not list it"))
        })?;
        Ok(Member { old_index: id.index(), address, is_voter: voters.contains(id) })
    };
    voters.iter().chain(learners).map(member).collect()
}

/// Returns the member's address or host name from the old cluster.toml, unless a membership change in the log
/// has given it a newer address.
fn address(old: &Group, addresses: &MemberAddresses, id: ReplicaId) -> Option<String> {
    let listed = old.replicas.get(id.index()).copied();
    let moved = addresses.get(id).filter(|record| {
        listed.is_none_or(|listed| {
            listed != record.address && !listed.ip().is_unspecified() && record.overrules(listed)
        })
    });
    match moved {
        Some(record) => Some(record.address.to_string()),
        None => {
            old.host_names.addresses.get(&id.index()).cloned().or(listed.map(|listed| listed.to_string()))
        }
    }
}

/// The new file, which is created atomically.
pub(super) struct NextConfig<'a> {
    path: &'a Path,
}

impl<'a> NextConfig<'a> {
    /// Fails early if the file's directory cannot be written.
    pub(crate) fn create(path: &'a Path) -> io::Result<Self> {
        tempfile::tempfile_in(directory(path)?).map(|_| Self { path })
    }

    /// Writes the settings of the old file with these members, and prints their new indexes.
    pub(crate) fn write(self, old_path: &Path, old: &Group, members: &[Member]) -> io::Result<()> {
        let mut document: DocumentMut =
            std::fs::read_to_string(old_path)?.parse().map_err(io::Error::other)?;
        document["group"] = value(i64::from(old.group.checked_add(1).unwrap_or(1)));
        document.remove("replicas");
        let old_group = Group::load_partial(old_path).map_err(io::Error::other)?;
        let tables = (0..).zip(members).map(|(index, member)| table(index, member, &old_group));
        document["replicas"] = tables.collect::<ArrayOfTables>().into();
        if directory(old_path)? != directory(self.path)? {
            for (key, file) in [("key_file", &old.key_file), ("client_key_file", &old.client_key_file)] {
                if let Some(file) = file {
                    document[key] = value(std::path::absolute(file)?.display().to_string());
                }
            }
        }
        create_config(self.path, &document.to_string())?;
        for (index, Member { old_index, address, is_voter }) in members.iter().enumerate() {
            let role = if *is_voter { "voter" } else { "learner" };
            eprintln!(
                "{}: --id {index} is a {role} at {address} (replica {old_index} of the old group)",
                self.path.display()
            );
        }
        Ok(())
    }
}

fn table(index: i64, member: &Member, old: &Group) -> Table {
    let mut table = Table::new();
    table["index"] = value(index);
    table["address"] = value(&member.address);
    if let Some(address) = old.listen_address(member.old_index as u8) {
        table["listen_address"] = value(address.to_string());
    }
    if !member.is_voter {
        table["votes"] = value(false);
    }
    table
}

fn directory(file: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(file)?;
    path.pop();
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use electrode::types::{OpNumber, ReplicaSet};

    use super::*;

    #[test]
    fn stale_config_is_completed_from_log() {
        let host = |host| SocketAddr::from(([127, 0, 0, host], 7100));
        let [old_dir, new_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [old_path, new_path] = [&old_dir, &new_dir].map(|dir| dir.path().join("cluster.toml"));
        let initial = Group::new(7, [1, 2, 3, 4].map(host).into());
        {
            let mut config = initial;
            config.key_file = Some("group.key".into());
            config.set_durability(electrode_replica::Durability::Memory);
            config
        }
        .save(&old_path)
        .unwrap();
        let old = Group::load_partial(&old_path).unwrap();

        let applied_voters = Some(Voters::new(OpNumber(9), ReplicaSet::from_mask(0b11100)));
        let mut addresses = MemberAddresses::default();
        assert!(members(&old, applied_voters, &addresses, None).is_err(), "replica 4 has no address");
        let moved = addresses.next(ReplicaId(3), OpNumber(1), Some(host(4)), host(40));
        let added = addresses.next(ReplicaId(4), OpNumber(2), None, host(5));
        addresses.merge([&moved, &added]);
        let members = members(&old, applied_voters, &addresses, Some(1)).unwrap();
        NextConfig::create(&new_path).unwrap().write(&old_path, &old, &members).unwrap();

        // The survivor becomes the only learner (`learners`).
        let mut expected = old;
        expected.group = 8;
        expected.replicas = [3, 40, 5, 2].map(host).into();
        expected.observers = 1;
        assert_eq!(Group::load_partial(&new_path).unwrap(), expected);
    }

    #[test]
    fn listen_address_follows_member_to_new_index() {
        let dir = tempfile::tempdir().unwrap();
        let [old_path, new_path] = ["old.toml", "new.toml"].map(|name| dir.path().join(name));
        let text = "group = 1\ndurability = 'memory'\nreplicas = [{ index = 0, address = '192.0.2.1:7100' }, \
                    { index = 1, address = '192.0.2.2:7100', listen_address = '10.0.0.2:7200' }]";
        std::fs::write(&old_path, text).unwrap();
        let old = Group::load_partial(&old_path).unwrap();
        let voters = Some(Voters::new(OpNumber(9), ReplicaSet::from_mask(0b10)));
        let members = members(&old, voters, &MemberAddresses::default(), Some(0)).unwrap();
        NextConfig::create(&new_path).unwrap().write(&old_path, &old, &members).unwrap();

        let new = Group::load(&new_path).unwrap();
        assert_eq!([0, 1].map(|id| new.listen_address(id)), [Some(([10, 0, 0, 2], 7200).into()), None]);
    }
}
