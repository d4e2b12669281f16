//! A mistyped first start, and the corrected one (D30).

use std::collections::BTreeMap;

use electrode_replica::{Durability, Node};

use super::{Notices, TestGroup, Visits};

fn contents(testbed: &TestGroup) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(testbed.path(0)).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn corrected_bootstrap_takes_over_only_an_unused_directory() {
    for durability in [Durability::Memory, Durability::Process, Durability::Disk] {
        let (testbed, notices) = (TestGroup::new(3, durability), Notices::default());
        let mut mistyped = testbed.group.clone();
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        mistyped.replicas[1] = silent.local_addr().unwrap();
        let builder =
            |group: &_, id| Node::<Visits>::builder(Clone::clone(group), id).data_dir(testbed.path(0));
        for (group, id) in [(&mistyped, 0), (&testbed.group, 1)] {
            builder(group, id).bootstrap(true).start().unwrap().stop().wait().unwrap();
        }
        let refusal = testbed.app(0).start().unwrap_err().to_string();
        assert!(
            refusal.contains("belongs to replica 1") && refusal.contains("has never served"),
            "{refusal}"
        );

        let start = |id| testbed.app(id).bootstrap(true).notices(notices.callback()).start().unwrap();
        let nodes = [0, 1, 2].map(start);
        notices.expect("was never used");
        // The member has now saved a view, but its log may hold no op.
        super::wait_until(&nodes[0], "it serves", |status| status.quorum);
        drop(nodes);
        let before = contents(&testbed);
        for (group, id) in [(&mistyped, 0), (&testbed.group, 1)] {
            assert!(builder(group, id).bootstrap(true).start().is_err());
            assert!(contents(&testbed) == before);
        }
        assert!(!notices.contain("has run before"));
        let _node = start(0);
        notices.expect("has run before");
    }
}

#[test]
fn replacement_is_never_reset() {
    let testbed = TestGroup::new(3, Durability::Disk);
    drop(testbed.app(0).replaces_lost(true).start().unwrap());
    assert!(testbed.app(1).data_dir(testbed.path(0)).bootstrap(true).start().is_err());
}
