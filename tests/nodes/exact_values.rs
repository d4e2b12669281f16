//! A call returns the value that was sent or computed, or an error.

use electrode_replica::{
    Backup, BackupSource, Halt, Image, RawClient, Reason, RestoreError, StateMachine, Typed, WriteError,
};

use super::*;

/// A field as a PATCH request describes it: absent, erased or set.
type Patch = Option<Option<String>>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Profile(Patch);

#[derive(Serialize, Deserialize)]
enum Change {
    Set(Patch),
    Erase,
}

impl App for Profile {
    type Command = Change;
    type Query = Patch;
    type Answer = (bool, Patch);

    fn apply(&mut self, change: Change, _: At) -> Self::Answer {
        self.0 = if let Change::Set(patch) = change { patch } else { Some(None) };
        (false, self.0.clone())
    }

    /// Returns whether the field is erased.
    fn read(&self, patch: Patch) -> Self::Answer {
        (self.0 == Some(None), patch)
    }
}

#[test]
fn null_inside_some_fails_a_call_and_survives_a_snapshot() {
    for members in [1, 3] {
        let test = TestGroup::new(members, Durability::Disk);
        let start_all = |is_new| -> Vec<Node<Profile>> {
            (0..members).map(|id| test.builder(id).bootstrap(is_new).start().unwrap()).collect()
        };
        let nodes = start_all(true);
        let name = Some(Some("name".to_owned()));
        assert_eq!(nodes[0].write(Change::Set(name.clone())).wait(), Ok((false, name)));
        let refused = nodes[0].write(Change::Set(Some(None))).wait().unwrap_err();
        assert!(matches!(refused, WriteError::NotApplied(_)), "{refused}");
        let applied = nodes[0].write(Change::Erase).wait().unwrap_err();
        assert!(matches!(applied, WriteError::Applied(_)), "{applied}");
        let query = nodes[0].read(Some(None)).wait().unwrap_err();
        for error in [refused.to_string(), applied.to_string(), query.to_string()] {
            assert!(error.contains("use an enum of your own"), "{error}");
        }

        let file = test.path("backup");
        BackupSource::group(&test.group).unwrap().save(&file).unwrap();
        let Typed(restored) = Backup::open(&file).unwrap().load(Typed(Profile(None))).unwrap();
        assert_eq!(restored.0, Some(None));
        drop(nodes);
        assert_eq!(start_all(false)[0].read(None).wait(), Ok((true, None)));
    }
}

/// Responds to a command with the command.
#[derive(Default)]
struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, command: &[u8], _: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        response.extend(command);
        Ok(())
    }

    fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn image(&self) -> Image {
        Image::new(0, |_| Ok(()))
    }

    fn restore(&mut self, _: u32, _: &mut dyn std::io::Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

#[test]
fn oversized_response_of_a_byte_level_machine_is_an_error() {
    let group = Group::loopback(1).unwrap();
    let node = RawNode::builder(group.clone(), 0, Echo::default).timeout(WAIT_LIMIT).start().unwrap();
    let client = RawClient::connect(&group).unwrap();
    for (bytes, expected) in
        [(1024, Ok(vec![7; 1024])), (1025, Err(WriteError::Applied(Reason::AnswerTooLong)))]
    {
        assert_eq!(node.write(vec![7; bytes]).wait(), expected);
        assert_eq!(client.write(vec![7; bytes]).wait(), expected);
    }
}
