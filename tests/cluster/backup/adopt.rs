//! Tests of the `adopt` command, which seeds a new cluster with the state of an old cluster's surviving replica.

use std::path::Path;
use std::process::Command;

use electrode_replica::{Builder, Group, Membership, RawNode};
use electrode_store as store;
use electrode_store::KvStore;
use electrode_store::databases::prefixed_key;

use crate::harness::*;

fn member(group: &Group, id: u8, dir: &Path) -> Builder<RawNode> {
    let builder = RawNode::builder(group.clone(), id, KvStore::default).timeout(TIMEOUT);
    builder.data_dir(dir.join(format!("{}-{id}", group.group)))
}

/// Replaces the initial voters with the last three members, stops the cluster, and runs `adopt` on the last
/// member's directory. The new cluster must consist of the latest voters, and must start although one of them
/// is missing.
#[test]
#[ignore = "release tier"]
fn new_cluster_uses_latest_voters() {
    let (initial_voters, members) = (3_usize, 6_u8);
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let mut old = Group::loopback(members).unwrap();
    (old.durability, old.observers) = (Durability::Disk, usize::from(members) - initial_voters);
    old.save(&dir.join("cluster.toml")).unwrap();
    let nodes: Vec<_> =
        (0..members).map(|id| member(&old, id, dir).bootstrap(true).start().unwrap()).collect();
    let mut membership = Membership::connect(&old).unwrap().timeout(TIMEOUT);
    for member in initial_voters..nodes.len() {
        wait_for("the replacement", || membership.replace(member - initial_voters, member).ok());
    }
    let keys = [0, 1].map(|database| prefixed_key(database, b"key"));
    let get = |key: &[u8]| store::Command::Get { key }.encoded().unwrap();
    let survivor = members - 1;
    for key in &keys {
        let node = &nodes[usize::from(survivor)];
        let set = store::Command::Set { key, value: b"value" }.encoded().unwrap();
        wait_for("the write", || node.write(set.clone()).wait().ok());
        wait_for("the survivor to apply it", || {
            node.read_local(get(key)).wait().ok().filter(|response| response.ends_with(b"value"))
        });
    }
    drop(nodes);

    let line = format!("adopt --from {survivor} --data-dir {}-{survivor} --into new.toml backup", old.group);
    succeed(Command::new(program()).current_dir(dir).args(line.split(' ')));
    let new = Group::load(dir.join("new.toml")).unwrap();
    assert_eq!(new.replicas[..new.voters()], old.replicas[usize::from(members) - 3..]);
    let restore = |id| member(&new, id, dir).restore(dir.join("backup"));
    let nodes = [0, 2].map(|id| restore(id).without_missing(true).start().unwrap());
    for key in &keys {
        assert!(nodes[0].read(get(key)).wait().unwrap().ends_with(b"value"));
    }

    let late = restore(1).start().unwrap();
    wait_for("the missing member to catch up", || {
        late.read_local(get(&keys[1])).wait().ok().filter(|response| response.ends_with(b"value"))
    });
}
