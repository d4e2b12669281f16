//! Tests that an old member detects unknown command fields, even in tagged, untagged and flattened types,
//! which serde buffers before decoding.

use std::collections::HashMap;

use electrode_replica::{App, At, Halt, RequestKind, StateMachine, Typed, pack};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Command {
    Reset,
    Add {
        #[serde(alias = "n")]
        amount: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        #[serde(default)]
        labels: HashMap<String, u64>,
    },
    Move {
        #[serde(flatten)]
        to: Target,
    },
    Batch {
        commands: Vec<Command>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Target {
    Index { index: u64 },
    Name { name: String },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old;

impl App for Old {
    type Command = Command;
    type Query = ();
    type Answer = ();
    fn apply(&mut self, _: Command, _: At) {}
    fn read(&self, (): ()) {}
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New<const VERSION: u32>;

impl<const VERSION: u32> App for New<VERSION> {
    type Command = Value;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;
    fn apply(&mut self, _: Value, _: At) {}
    fn read(&self, (): ()) {}
}

fn apply(command: &[u8]) -> Result<(), Halt> {
    let applied = Typed(Old).apply(command, At::new(1, 0), &mut Vec::new());
    assert_eq!(Typed(Old).check(command, RequestKind::Write).is_some(), applied.is_ok(), "the leader agrees");
    applied
}

fn encodings(command: &Value) -> [Vec<u8>; 2] {
    [Typed::<New<0>>::encode_command(command), Typed::<New<300>>::encode_command(command)].map(Result::unwrap)
}

#[test]
fn an_old_member_stops_at_a_new_field() {
    let mut batch = vec![json!({"t": "Add", "n": 1}); 100];
    batch.push(json!({"t": "Add", "n": 1, "factor": 2}));
    for command in [
        json!({"t": "Add", "amount": 1, "factor": 2}),
        json!({"t": "Reset", "factor": {"nested": [1]}}),
        json!({"t": "Move", "name": "a", "factor": 2}),
        json!({"t": "Batch", "commands": batch}),
    ] {
        for bytes in encodings(&command) {
            let halt = apply(&bytes).expect_err(&command.to_string());
            assert!(halt.0.contains("does not know the field factor"), "{halt}");
        }
    }
}

#[test]
fn aliases_defaults_and_map_keys_are_not_unknown_fields() {
    let labels: HashMap<_, _> = (0..40).map(|n| (n.to_string(), n)).collect();
    for command in [
        json!({"t": "Reset"}),
        json!({"t": "Add", "n": 1}),
        json!({"t": "Add", "amount": 1, "note": null, "labels": labels}),
        json!({"t": "Move", "name": "a"}),
    ] {
        for bytes in encodings(&command) {
            assert_eq!(apply(&bytes), Ok(()), "{command}");
        }
    }
}

#[test]
fn commands_stay_compatible_with_earlier_library_releases() {
    let command = json!({"t": "Add", "amount": 1, "removed": 2});
    let mut logged = vec![0];
    pack(&command, &mut logged).unwrap();
    assert_eq!(apply(&logged), Ok(()), "logs of earlier releases still replay");
    for (bytes, version) in encodings(&command).iter().zip([0, 300]) {
        let mut bytes = &bytes[..];
        assert_eq!(u32::deserialize(&mut rmp_serde::Deserializer::new(&mut bytes)).unwrap(), version);
        assert_eq!(bytes, &logged[1..], "earlier releases decode the same command");
    }
}
