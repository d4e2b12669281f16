//! Runs scripted scenarios with the store. `tests/simulation/scenarios/` has one for each known defect.

use super::workload::StoreWorkload;
use crate::store::Command;
use electrode_replica::internal::core::{PlantedBug, PlantedBugs};
use electrode_replica::internal::simulate::scenario;
use electrode_replica::internal::simulate::scenario::Application;

pub use electrode_replica::internal::simulate::scenario::{Failure, ParseError, ScenarioResult};

const STORE: Application = Application {
    workload: || Box::new(StoreWorkload::default()),
    write: |key, value| Command::Set { key, value }.encoded().expect("a short key"),
    read: || Command::Get { key: b"a" }.encoded().expect("a short key"),
};

/// A parsed scenario.
#[derive(Clone, Debug)]
pub struct Scenario(scenario::Scenario);

impl Scenario {
    /// Parses a scenario.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        scenario::Scenario::parse(text).map(Self)
    }

    /// Returns the deliberately injected (planted) bug that this scenario must detect.
    pub fn planted_bug(&self) -> PlantedBug {
        self.0.planted_bug()
    }

    /// Runs the scenario. The seed decides only how long processes take to wake up.
    pub fn run(&self, seed: u64, bugs: PlantedBugs) -> ScenarioResult {
        self.0.run(seed, bugs, STORE)
    }
}
