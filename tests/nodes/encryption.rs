//! Nodes and remote clients of an encrypted group.

use std::time::Duration;

use electrode_replica::internal::config::edit;
use electrode_replica::internal::config::edit::Step;
use electrode_replica::{BackupSource, Change, Client, Group, Membership, Node, RecoveryError};

use super::{Visits, eventually, start};

#[test]
fn nodes_and_clients_work_with_the_key_and_not_without_it() {
    let dir = tempfile::tempdir().unwrap();
    let [members, clients] = ["keys.toml", "clients.toml"].map(|name| dir.path().join(name));
    edit::apply(&members, Step::New, Some(true)).unwrap();
    edit::write_client_keys(&members, &clients).unwrap();
    let mut group = Group::loopback(3).unwrap();
    (group.key_file, group.client_key_file) = (Some(members), Some(clients.clone()));
    (group.follower_reads, group.timeouts.request_timeout_ms) = (true, 60_000);
    let (nodes, client) = (start::<Visits>(&group), Client::<Visits>::connect(&group).unwrap());
    for page in ["home".to_owned(), "long".repeat(10_000)] {
        assert_eq!(client.write(page.clone()).wait(), Ok(1));
        assert!(client.writer().write(page.clone()).wait().is_ok());
        for (count, node) in (3..).zip(&nodes) {
            assert_eq!(node.write(page.clone()).wait(), Ok(count));
            assert_eq!(node.read(page.clone()).wait(), Ok(count));
        }
        assert_eq!(client.read(page).wait(), Ok(5));
    }

    std::fs::write(
        &clients,
        std::fs::read_to_string(&clients).unwrap().replace("encrypt = true", "encrypt = false"),
    )
    .unwrap();
    group.timeouts.request_timeout_ms = 300;
    for file in [Some(clients), None] {
        group.client_key_file = file;
        assert!(Client::<Visits>::connect(&group).unwrap().read("home".into()).wait().is_err());
    }
}

#[test]
fn client_follows_its_key_file_through_rotations() {
    let dir = tempfile::tempdir().unwrap();
    let [members, clients] = ["keys.toml", "clients.toml"].map(|name| dir.path().join(name));
    edit::apply(&members, Step::New, Some(true)).unwrap();
    edit::write_client_keys(&members, &clients).unwrap();
    let mut group = Group::loopback(3).unwrap();
    (group.key_file, group.client_key_file) = (Some(members.clone()), Some(clients.clone()));
    group.timeouts.request_timeout_ms = 20_000;
    let config = dir.path().join("cluster.toml");
    group.save(&config).unwrap();
    let nodes =
        [0, 1, 2].map(|id| Node::<Visits>::builder(group.clone(), id).config_file(&config).start().unwrap());
    let (client, mut membership) =
        (Client::<Visits>::connect(&group).unwrap(), Membership::connect(&group).unwrap());
    let mut count = 0;
    let mut change_keys = |step, encrypt| {
        edit::apply(&members, step, encrypt).unwrap();
        nodes.iter().for_each(|node| _ = node.admin().reload().wait().unwrap());
        count += 1;
        assert_eq!(client.write("long".repeat(1000)).wait(), Ok(count));
    };
    for (new, encrypts) in [(2, true), (3, false), (4, true)] {
        change_keys(Step::Add, Some(encrypts));
        change_keys(Step::Send(new), None);
        edit::write_client_keys(&members, &clients).unwrap();
        change_keys(Step::Drop(new - 1), None);
    }
    eventually(|| {
        membership.list().unwrap().iter().all(|member| member.answers).then_some(()).ok_or("silent")
    });

    // A file that is being copied changes nothing.
    std::fs::write(&clients, "send = ").unwrap();
    std::thread::sleep(Duration::from_millis(150));
    assert_eq!(client.read("home".into()).wait(), Ok(0));
}

#[test]
fn client_never_returns_to_a_key_that_its_file_has_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let [members, others, clients] =
        ["keys.toml", "others.toml", "clients.toml"].map(|name| dir.path().join(name));
    [&members, &others].into_iter().for_each(|file| _ = edit::apply(file, Step::New, None).unwrap());
    edit::write_client_keys(&members, &clients).unwrap();
    let mut group = Group::loopback(1).unwrap();
    (group.key_file, group.client_key_file) = (Some(members), Some(clients.clone()));
    group.timeouts.request_timeout_ms = 500;
    let (_nodes, client) = (start::<Visits>(&group), Client::<Visits>::connect(&group).unwrap());
    eventually(|| client.read("home".into()).wait());

    std::fs::remove_file(&clients).unwrap();
    edit::write_client_keys(&others, &clients).unwrap();
    std::thread::sleep(Duration::from_millis(150));
    assert!(client.read("home".into()).wait().is_err(), "the group still accepts the dropped key");
    std::fs::remove_file(&clients).unwrap();
    assert!(client.read("home".into()).wait().is_err());
}

/// M19: the client runs on the members' host, and even presents its own key as theirs.
#[test]
fn client_key_cannot_change_the_group() {
    let dir = tempfile::tempdir().unwrap();
    let [members, clients] = ["keys.toml", "clients.toml"].map(|name| dir.path().join(name));
    edit::apply(&members, Step::New, Some(true)).unwrap();
    edit::write_client_keys(&members, &clients).unwrap();
    let mut group = Group::loopback(3).unwrap();
    (group.key_file, group.client_key_file) = (Some(members), Some(clients.clone()));
    group.timeouts.request_timeout_ms = 60_000;
    let nodes = start::<Visits>(&group);
    nodes[0].write("home".into()).wait().unwrap();
    nodes
        .iter()
        .for_each(|node| _ = super::wait_until(node, "version 5", |status| status.protocol_version == 5));

    for key_file in [dir.path().join("missing.toml"), clients] {
        let mut of_client = group.clone();
        of_client.key_file = Some(key_file);
        let mut client = Membership::connect(&of_client).unwrap();
        let spare = Group::loopback(1).unwrap().replicas[0];
        let changes =
            [client.demote(2), client.forget(2), client.add_learner(3, spare), client.accept_state(1)];
        for error in changes.map(Result::err).into_iter().chain([client.transfer_leadership(None).err()]) {
            assert!(
                error.as_ref().is_some_and(|error| error.to_string().contains("members' key")),
                "{error:?}"
            );
        }
        assert!(matches!(client.recover(true), Err(RecoveryError::Unauthorized | RecoveryError::NoKey(_))));
        assert!(client.list().unwrap().iter().all(|member| member.votes));
        assert!(Client::<Visits>::connect(&of_client).unwrap().write("home".into()).wait().is_ok());
        BackupSource::group(&of_client).unwrap().save(dir.path().join("backup")).unwrap();
    }
    assert_eq!(Membership::connect(&group).unwrap().demote(2).unwrap(), Change::Done);
}
