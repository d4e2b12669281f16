//! Tests of the `adopt` command, which seeds a new cluster with the state of an old cluster's surviving replica.

use std::path::Path;
use std::process::{Command, Stdio};

use electrode_replica::{Group, Membership, RawNode};
use electrode_store as store;
use electrode_store::KvStore;
use electrode_store::databases::prefixed_key;

use crate::harness::*;

/// Bootstraps a member. With `without_missing`, it does not wait until all voters have started.
fn start(group: &Group, id: u8, dir: &Path, without_missing: bool) -> RawNode {
    let builder = RawNode::builder(group.clone(), id, KvStore::default).bootstrap(true).timeout(TIMEOUT);
    let dir = dir.join(format!("{}-{id}", group.group));
    builder.data_dir(dir).without_missing(without_missing).start().unwrap()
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
    let nodes: Vec<_> = (0..members).map(|id| start(&old, id, dir, false)).collect();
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
    let mut command = Command::new(program());
    let mut adopt =
        KillOnDrop(command.current_dir(dir).args(line.split(' ')).stdout(Stdio::null()).spawn().unwrap());
    let new = wait_for("the new configuration", || Group::load(dir.join("new.toml")).ok());
    assert_eq!(new.replicas[..new.voters()], old.replicas[usize::from(members) - 3..]);
    let nodes = [0, 2].map(|id| start(&new, id, dir, true));
    assert!(wait_for("adopt to end", || adopt.0.try_wait().unwrap()).success());
    for key in &keys {
        assert!(nodes[0].read(get(key)).wait().unwrap().ends_with(b"value"));
    }

    let late = start(&new, 1, dir, false);
    wait_for("the missing member to catch up", || {
        late.read_local(get(&keys[1])).wait().ok().filter(|response| response.ends_with(b"value"))
    });
}
