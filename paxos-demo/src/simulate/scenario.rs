//! Runs scripted scenarios with the store.

use super::workload::StoreWorkload;
use crate::store::Command;
use electrode_replica::core::plant::{Plant, Plants};
use electrode_replica::simulate::story::{self, Application, StoryError, Told};

const STORE: Application = Application {
    workload: || Box::new(StoreWorkload::default()),
    write: |key, value| Command::Set { key, value }.encoded().expect("a short key"),
};

/// A parsed scenario.
#[derive(Clone, Debug)]
pub struct Story(story::Story);

impl Story {
    /// Parses a scenario.
    pub fn parse(text: &str) -> Result<Self, StoryError> {
        story::Story::parse(text).map(Self)
    }

    /// The planted bug that must make it fail.
    pub fn plant(&self) -> Plant {
        self.0.plant()
    }

    /// Runs it. The seed decides only how long processes take to wake up.
    pub fn tell(&self, seed: u64, plants: Plants) -> Told {
        self.0.tell(seed, plants, STORE)
    }
}
