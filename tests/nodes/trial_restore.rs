//! A state machine without a verifier restores its snapshot on trial, if that is safe (D11).

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use electrode_replica::{At, Durability, Halt, Image, RawNode, RestoreError, StateMachine, Stats};

use super::{Notices, TestGroup, WAIT_LIMIT};

const UNVERIFIED: &str = "compacted without a check";

#[derive(Copy, Clone, Debug)]
enum Defect {
    Fails,
    Panics,
    ReadsTooLittle,
    LosesData,
}

#[derive(Clone, Default)]
struct Counter {
    count: u8,
    defect: Option<Defect>,
    shares_state: bool,
    restores: Arc<AtomicUsize>,
}

impl StateMachine for Counter {
    fn apply(&mut self, command: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        self.count += command.len() as u8;
        Ok(())
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        response.push(self.count);
    }

    fn image(&self) -> Image {
        let count = self.count;
        Image::new(0, move |out| out.write_all(&[count, 0]))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        self.restores.fetch_add(1, Ordering::SeqCst);
        let mut bytes = [0; 2];
        match self.defect {
            None => image.read_exact(&mut bytes)?,
            Some(Defect::Fails) => return Err(RestoreError::Unreadable("injected".into())),
            Some(Defect::Panics) => panic!("injected"),
            Some(Defect::ReadsTooLittle) => image.read_exact(&mut bytes[..1])?,
            Some(Defect::LosesData) => image.read_exact(&mut [0; 2])?,
        }
        self.count = bytes[0];
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        !self.shares_state
    }

    fn stats(&self) -> Stats {
        Stats { digest: 1 + u64::from(self.count), ..Stats::default() }
    }
}

/// Takes a snapshot after one write, and checks that a restart keeps that write. Returns whether the snapshot was stored, and how often it was
/// restored on trial.
fn snapshot_and_restart(machine: Counter, check: impl FnOnce(&Notices)) -> (bool, usize) {
    let (testbed, notices, restores) =
        (TestGroup::new(1, Durability::Disk), Notices::default(), machine.restores.clone());
    let builder = || {
        let machine = machine.clone();
        let builder = RawNode::builder(testbed.group.clone(), 0, move || machine.clone());
        builder.data_dir(testbed.path(0)).timeout(WAIT_LIMIT).notices(notices.callback())
    };
    let node = builder().bootstrap(true).start().unwrap();
    node.write(vec![1]).wait().unwrap();
    let result = (node.admin().take_snapshot().wait().is_ok(), restores.load(Ordering::SeqCst));
    check(&notices);
    drop(node);
    assert_eq!(builder().start().unwrap().read(vec![0]).wait(), Ok(vec![1]));
    result
}

#[test]
fn log_stays_if_the_snapshot_cannot_be_restored() {
    for defect in [Defect::Fails, Defect::Panics, Defect::ReadsTooLittle, Defect::LosesData] {
        let machine = Counter { defect: Some(defect), ..Counter::default() };
        let (is_stored, _) =
            snapshot_and_restart(machine, |notices| notices.expect("the snapshot cannot be decoded"));
        assert!(!is_stored, "{defect:?}");
    }
}

#[test]
fn sound_snapshot_passes_its_trial() {
    let result = snapshot_and_restart(Counter::default(), |notices| assert!(!notices.contain(UNVERIFIED)));
    assert_eq!(result, (true, 1));
}

#[test]
fn machine_that_may_share_state_gets_a_warning_instead_of_a_trial() {
    let machine = Counter { shares_state: true, ..Counter::default() };
    assert_eq!(snapshot_and_restart(machine, |notices| notices.expect(UNVERIFIED)), (true, 0));
}
