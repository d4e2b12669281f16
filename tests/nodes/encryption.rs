//! Nodes and remote clients of an encrypted group.

use electrode_replica::internal::config::edit;
use electrode_replica::internal::config::edit::Step;
use electrode_replica::{Client, Group};

use super::{Visits, start};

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

    std::fs::write(&clients, std::fs::read_to_string(&clients).unwrap().replace("encrypt = true", ""))
        .unwrap();
    group.timeouts.request_timeout_ms = 300;
    for file in [Some(clients), None] {
        group.client_key_file = file;
        assert!(Client::<Visits>::connect(&group).unwrap().read("home".into()).wait().is_err());
    }
}
