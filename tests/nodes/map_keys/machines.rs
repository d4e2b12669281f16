//! State machines whose maps have keys that are neither strings nor numbers. Release 0.2.0 wrote `tests/old_data/map_keys` with them.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::Ipv4Addr;

use bytes::Bytes;
use electrode_replica::{App, At, Durability, Group, Halt, Image, RestoreError, StateMachine, pack, unpack};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Cell {
    row: u8,
    column: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Maps {
    bytes: BTreeMap<Bytes, u8>,
    tuples: BTreeMap<(u8, String), u8>,
    arrays: BTreeMap<[u8; 2], u8>,
    structs: BTreeMap<Cell, u8>,
    addresses: BTreeMap<Ipv4Addr, u8>,
}

impl Maps {
    pub(super) fn insert(&mut self, n: u8) {
        self.bytes.insert(vec![0xff, n].into(), n);
        self.tuples.insert((n, "key".into()), n);
        self.arrays.insert([n; 2], n);
        self.structs.insert(Cell { row: n, column: 0 }, n);
        self.addresses.insert([192, 0, 2, n].into(), n);
    }
}

impl App for Maps {
    type Command = u8;
    type Query = ();
    type Answer = Option<Self>;

    fn apply(&mut self, n: u8, _: At) -> Option<Self> {
        self.insert(n);
        None
    }

    fn read(&self, (): ()) -> Option<Self> {
        Some(self.clone())
    }
}

/// It has no verifier, so release 0.2.0 replaced its log with a snapshot that it could not load.
#[derive(Default)]
pub(super) struct RawMaps(Maps);

impl StateMachine for RawMaps {
    fn apply(&mut self, command: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        command.iter().for_each(|n| self.0.insert(*n));
        Ok(())
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        pack(&self.0, response).unwrap();
    }

    fn image(&self) -> Image {
        let maps = self.0.clone();
        Image::new(0, move |out| pack(&maps, out))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        unpack(image).map(|maps| self.0 = maps)
    }
}

/// The stored files depend on this address, which nothing else uses.
pub(super) fn recorded_group() -> Group {
    let mut group = Group::new(1, vec![([127, 77, 20, 1], 7100).into()]);
    group.set_durability(Durability::Disk);
    group
}
