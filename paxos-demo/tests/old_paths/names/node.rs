//! `paxos_demo::node`.

use std::collections::BTreeMap;
use std::fmt::Debug;

use electrode::Endpoint;
use serde::{Deserialize, Serialize};

use paxos_demo::key_file::KeyIds;
use paxos_demo::node::{Node, NodeStatus};
use paxos_demo::status::Status;

pub fn names() {
    let _ = |replica: Status, node: Node| NodeStatus { replica, node };
    let _: fn(NodeStatus, u64, usize) -> Option<Vec<u8>> = NodeStatus::into_reply;
    implements!(NodeStatus: Send + Sync + Clone + Debug + Eq + Serialize + Deserialize<'static>);

    let _ = |pid: u32,
             incarnation: u32,
             backend: String,
             hook: String,
             fallback: Option<String>,
             keys: Option<KeyIds>,
             syscalls: u64,
             verdicts: BTreeMap<String, u64>,
             endpoint: BTreeMap<String, u64>| Node {
        bypassed: None,
        leaving: Default::default(),
        cut_off: false,
        narrow: Vec::new(),
        reloads: None,
        is_short: false,
        pid,
        incarnation,
        backend,
        hook,
        fallback,
        keys,
        syscalls,
        verdicts,
        endpoint,
    };
    let _: fn(&Endpoint) -> electrode::Result<Node> = Node::of;
    let _: fn(&Node) -> bool = Node::has_programs;
    let _: fn(&Node) -> bool = Node::has_counters;
    implements!(Node: Send + Sync + Clone + Debug + Default + Eq + Serialize + Deserialize<'static>);
}
