//! Commands that need upgraded members (M16), for an application on disk. `tutorial` tests one in memory.

use std::io::Read;
use std::path::{Path, PathBuf};

use electrode_replica::{
    Api, At, Batch, Client, DiskApp, Durability, Image, MachineError, Membership, RawNode, Reason,
    StateDigest, TypedDisk, WriteError,
};

use super::{TestGroup, elect, eventually};

/// Stores the highest level that a command has had. A command is the level that it needs.
struct Build<const LEVEL: u32> {
    file: PathBuf,
    contents: (u32, Vec<(u64, Vec<u8>)>),
}

impl<const LEVEL: u32> Build<LEVEL> {
    fn open(dir: &Path) -> Result<Self, MachineError> {
        let file = dir.join("contents");
        let contents =
            std::fs::read(&file).map_or(Ok(Default::default()), |json| serde_json::from_slice(&json))?;
        Ok(Self { file, contents })
    }

    fn start(testbed: &TestGroup, id: u8, is_first: bool) -> RawNode {
        let open = |dir: &Path| Self::open(dir).map(TypedDisk::new);
        RawNode::on_disk(testbed.group.clone(), id, open)
            .data_dir(testbed.path(id))
            .bootstrap(is_first)
            .start()
            .unwrap()
    }
}

impl<const LEVEL: u32> Api for Build<LEVEL> {
    type Command = u32;
    type Query = ();
    type Response = u32;
}

impl<const LEVEL: u32> DiskApp for Build<LEVEL> {
    const NAME: &str = "levels";
    const FEATURE_LEVEL: u32 = LEVEL;

    fn required_feature_level(&self, level: &u32) -> u32 {
        if *level > self.contents.0 { *level } else { 0 }
    }

    fn apply(&mut self, level: u32, _: At) -> Result<u32, MachineError> {
        assert!(level <= LEVEL, "this build does not know level {level}");
        self.contents.0 = self.contents.0.max(level);
        self.read(())
    }

    fn read(&self, (): ()) -> Result<u32, MachineError> {
        Ok(self.contents.0)
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.contents.1.push((batch.op, batch.record.into()));
        Ok(std::fs::write(&self.file, serde_json::to_vec(&self.contents)?)?)
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        Ok(self.contents.1.clone())
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        let json = serde_json::to_vec(&(self.contents.0, [(); 0]))?;
        Ok(Image::new(0, move |out| out.write_all(&json)))
    }

    fn restore(dir: &Path, _: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        Ok(std::fs::write(dir.join("contents"), std::io::read_to_string(snapshot)?)?)
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        Ok(None)
    }
}

#[test]
fn command_waits_for_voters_and_learners_and_then_needs_only_a_quorum() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let mut nodes = vec![Build::<1>::start(&testbed, 0, true), Build::<1>::start(&testbed, 1, true)];
    nodes.push(Build::<0>::start(&testbed, 2, true));
    let client = Client::<Build<1>>::connect(&testbed.group).unwrap();
    let expect_refusal = |expected: &[u8]| {
        eventually(|| match client.write(1).wait() {
            Err(WriteError::NotApplied(Reason::NotUpgraded { members, .. })) if members == expected => Ok(()),
            Ok(_) => panic!("the command was accepted"),
            other => Err(other),
        });
    };
    eventually(|| client.write(0).wait());
    elect(&nodes, 0);
    expect_refusal(&[2]);
    for node in &nodes {
        eventually(|| Some(node.status().not_upgraded).filter(|ids| *ids != [2]).map_or(Ok(()), Err));
    }
    // The application has forgotten to raise its level.
    assert_eq!(client.write(2).wait(), Err(WriteError::NotApplied(Reason::Refused)));

    let mut members = Membership::connect(&testbed.group).unwrap();
    let silent_learner = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    eventually(|| members.add_learner(3, silent_learner.local_addr().unwrap()));
    nodes.pop().unwrap().stop().wait().unwrap();
    nodes.push(Build::<1>::start(&testbed, 2, false));
    expect_refusal(&[3]);
    eventually(|| members.forget(3));
    assert_eq!(eventually(|| client.write(1).wait()), 1);

    nodes.into_iter().for_each(|node| node.stop().wait().unwrap());
    let _quorum = [1, 2].map(|id| Build::<1>::start(&testbed, id, false));
    eventually(|| client.read(()).wait());
    assert_eq!(client.write(1).wait(), Ok(1));
}
