//! The outcomes of requests, and the errors that report them.

use std::time::Duration;

use bytes::Bytes;
use electrode_replica::{App, At, Client, Group, Node, RawClient, Reason, Ticket, WriteError, pack, unpack};
use serde::{Deserialize, Serialize};

use super::{Visits, start, wait_until};

/// A register whose writes return the previous value.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Register(String);

impl App for Register {
    type Command = String;
    type Query = ();
    type Answer = String;

    fn apply(&mut self, text: String, _: At) -> String {
        std::mem::replace(&mut self.0, text)
    }

    fn read(&self, (): ()) -> String {
        self.0.clone()
    }
}

#[test]
fn large_values_are_fragmented() {
    let nodes = start::<Register>(&Group::loopback(3).unwrap());
    for node in &nodes {
        let text = "v".repeat(300_000 + usize::from(node.status().id));
        let response = node.write(text.clone()).wait();
        // The previous value exceeds the response limit, so the error reports that the write was applied.
        let first = node.status().id == 0;
        assert!(if first {
            response == Ok(String::new())
        } else {
            response == Err(WriteError::Applied(Reason::AnswerTooLong))
        });
        assert_eq!(nodes[0].read(()).wait().as_ref(), Ok(&text));
        assert_eq!(nodes[2].read(()).wait(), Ok(text));
    }
    let error = nodes[1].write("v".repeat(2 << 20)).wait().unwrap_err();
    assert!(matches!(error, WriteError::NotApplied(Reason::TooLong { .. })), "{error}");
}

#[test]
fn errors_without_quorum_report_outcome() {
    let group = Group::loopback(3).unwrap();
    let builder = |id| Node::<Visits>::builder(group.clone(), id).timeout(Duration::from_millis(400));
    let alone = builder(0).start().unwrap();
    let error = alone.write("home".into()).wait().unwrap_err();
    assert!(matches!(error, WriteError::NotApplied(Reason::NotServed(_))), "it never led: {error}");

    let others = [builder(1).start().unwrap(), builder(2).start().unwrap()];
    wait_until(&alone, "it leads", |status| status.leader == Some(0) && status.quorum);
    assert!(alone.write("home".into()).wait().is_ok());
    drop(others);
    let error = alone.write("home".into()).wait().unwrap_err();
    assert!(matches!(error, WriteError::Unknown(_)), "it is in the leader's log: {error}");
    assert!(alone.read("home".into()).wait().is_err(), "a linearizable read needs a quorum");
    assert_eq!(alone.read_local("home".into()).wait(), Ok(1), "a local read does not");
}

/// A refused write uses up a request number without registering its session in the client table.
#[test]
fn refused_write_does_not_affect_later_writes() {
    let group = Group::loopback(3).unwrap();
    let nodes = start::<Visits>(&group);
    let client = RawClient::connect(&group).unwrap();
    let good = electrode_replica::Typed::<Visits>::encode_command(&"home".to_owned()).unwrap();
    for round in 1..=3u8 {
        for _ in 0..2 {
            let refused = client.write(b"no command".to_vec()).wait();
            assert_eq!(refused, Err(WriteError::NotApplied(Reason::Refused)));
        }
        assert_eq!(client.write(good.clone()).wait(), Ok(vec![round]));
    }
    assert_eq!(nodes[1].read("home".into()).wait(), Ok(3));
}

/// The caller crashes before it records the response, and repeats the write after its restart.
#[test]
fn ticket_survives_caller_restart() {
    let group = Group::loopback(3).unwrap();
    let nodes = start::<Visits>(&group);
    let stored = serde_json::to_string(&nodes[0].session().wait().unwrap()).unwrap();
    let ticket: Ticket = serde_json::from_str(&stored).unwrap();
    assert_eq!(nodes[0].write_as(ticket, "home".into()).wait(), Ok(1));
    assert_eq!(nodes[1].write("home".into()).wait(), Ok(2));
    let restarted = Client::<Visits>::connect(&group).unwrap();
    assert_eq!(restarted.write_as(ticket, "home".into()).wait(), Ok(1), "the retry gets the stored response");
    assert_eq!(restarted.write_as(ticket.next(), "home".into()).wait(), Ok(3));

    let old = restarted.write_as(ticket, "home".into()).wait();
    assert_eq!(old, Err(WriteError::Unknown(Reason::Superseded)), "the response is no longer stored");

    // No member receives this write, but the caller may have sent it before its restart.
    drop(nodes);
    let error = restarted.write_as(ticket.next().next(), "home".into()).wait().unwrap_err();
    assert!(matches!(error, WriteError::Unknown(_)), "{error}");
    let damaged = ["session", "number"].map(|field| {
        let mut stored: serde_json::Value = serde_json::from_str(&stored).unwrap();
        stored[field] = 0.into();
        stored
    });
    assert!(damaged.into_iter().all(|stored| serde_json::from_value::<Ticket>(stored).is_err()));
}

/// A member must survive a panicking query. Otherwise the client's retries would stop one member after another.
#[test]
fn query_panic_stops_no_member() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Divider;
    impl App for Divider {
        type Command = ();
        type Query = u64;
        type Answer = u64;
        fn apply(&mut self, (): (), _: At) -> u64 {
            0
        }
        fn read(&self, number: u64) -> u64 {
            100 / number
        }
    }
    let nodes = start::<Divider>(&Group::loopback(3).unwrap());
    for node in &nodes {
        assert_eq!(node.read(0).wait(), Err(Reason::Refused));
        assert_eq!(node.read_local(0).wait(), Err(Reason::Refused));
        assert_eq!(node.read(4).wait(), Ok(25));
    }
    assert!(nodes.iter().all(|node| node.status().stopped.is_none()));
}

#[test]
fn unpolled_write_is_not_sent() {
    let nodes = start::<Visits>(&Group::loopback(3).unwrap());
    drop(nodes[0].write("home".into()));
    assert_eq!(nodes[0].read("home".into()).wait(), Ok(0));
}

/// Counts the bytes that it was given. A query asks for a response of some size.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Blobs(u64);

impl App for Blobs {
    /// `None` deletes all blobs.
    type Command = Option<Bytes>;
    type Query = usize;
    type Answer = Bytes;

    fn apply(&mut self, blob: Option<Bytes>, _: At) -> Bytes {
        self.0 = blob.map_or(0, |blob| self.0 + blob.len() as u64);
        self.0.to_string().into()
    }

    fn read(&self, bytes: usize) -> Bytes {
        vec![0; bytes].into()
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.0 << 20)
    }

    fn grows(blob: &Option<Bytes>) -> bool {
        blob.is_some()
    }
}

#[test]
fn oversized_read_names_its_size_and_the_limit() {
    let group = Group::loopback(1).unwrap();
    let (nodes, client) = (start::<Blobs>(&group), Client::<Blobs>::connect(&group).unwrap());
    for result in [nodes[0].read(8_192_000).wait(), client.read(8_192_000).wait()] {
        let expected = "the response of 8192005 bytes exceeds the limit of 2162688 for a read: return the result in pages";
        assert_eq!(result.unwrap_err().to_string(), expected);
    }
    assert_eq!(client.read(2_162_683).wait().unwrap().len(), 2_162_683);
}

#[test]
fn refused_ticket_works_once_the_cause_is_removed() {
    let node =
        Node::<Blobs>::builder(Group::loopback(1).unwrap(), 0).state_bytes_max(4 << 20).start().unwrap();
    let (ticket, blob) = (node.session().wait().unwrap(), || Some(Bytes::from("12345")));
    node.write(blob()).wait().unwrap();
    assert_eq!(node.write_as(ticket, blob()).wait(), Err(WriteError::Unknown(Reason::Full)));
    node.write(None).wait().unwrap();
    assert_eq!([(); 2].map(|()| node.write_as(ticket, blob()).wait().unwrap()), ["5", "5"]);
}

/// The manual quotes these sizes, and says that stored data still decodes after the change of type.
#[test]
fn bytes_encode_shorter_than_a_vector_and_decode_its_encoding() {
    let vector = Vec::from_iter((0..=255).cycle().take(8192));
    let (mut as_vector, mut as_bytes) = (Vec::new(), Vec::new());
    pack::<Vec<u8>>(&vector, &mut as_vector).unwrap();
    pack(&Bytes::from(vector.clone()), &mut as_bytes).unwrap();
    assert_eq!((as_vector.len(), as_bytes.len()), (12_291, 8195));
    assert_eq!(unpack::<Bytes>(&mut &as_vector[..]).unwrap(), vector);
    assert_eq!(unpack::<Vec<u8>>(&mut &as_bytes[..]).unwrap(), vector);
}

/// The first writes of a client ask the leader for their numbers, and are then sent again.
#[test]
fn nodes_and_clients_stamp_their_sessions() {
    let group = Group::loopback(3).unwrap();
    let nodes = start::<Register>(&group);
    let connect = || Client::<Register>::connect(&group).unwrap();
    let client = connect();
    for session in nodes.iter().map(Node::session).chain([client.session()]) {
        let ticket = serde_json::to_value(session.wait().unwrap()).unwrap();
        assert_eq!(ticket["number"].as_u64().unwrap() >> 60, 2, "{ticket}");
    }

    let (client, large) = (connect(), "x".repeat(100_000));
    assert_eq!(client.write(large.clone()).wait().unwrap(), "");
    assert!(client.read(()).wait().unwrap() == large);
    assert!(
        matches!(client.write("0".into()).wait(), Err(WriteError::Applied(_))),
        "the response is too long"
    );

    let client = connect();
    let writer = client.writer();
    let sent: Vec<_> = (1..=100).map(|number| writer.send(number.to_string()).wait().unwrap()).collect();
    for (previous, call) in sent.into_iter().enumerate() {
        assert_eq!(call.wait().unwrap(), previous.to_string());
    }
}
