//! Scripted scenarios, one for each known protocol defect (`tests/simulation/scenarios/`).
//!
//! A scenario runs in the simulator without random faults. It runs twice: it must pass on the correct code,
//! and fail with the planted bug that it names, which proves that it tests that rule.
//!
//! `script` parses a scenario, `hooks` applies it to packets and programs, and `runner` executes it.

mod hooks;
mod runner;
mod script;

use std::fmt;

use script::Line;

use super::check::Violation;
pub use super::scenario_state::Application;
use crate::core::plant::{PlantedBug, PlantedBugs};

/// A parsed scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    planted_bug: PlantedBug,
    replicas: usize,
    disk: bool,
    /// The group has a key.
    keys: bool,
    /// All replicas use leases. The clock of replica 0 is slow, and the others are fast.
    drift: bool,
    slots: u32,
    lines: Vec<Line>,
}

/// A syntax error in a scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct ParseError {
    /// Number of the line, from 1.
    pub line: usize,
    /// A description of the error.
    pub what: String,
}

/// The reason why a scenario failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// An expectation or a command failed.
    Line {
        /// The line number, from 1, or 0 during setup.
        line: usize,
        /// The line.
        text: String,
        /// What was found instead.
        found: String,
    },
    /// An invariant was violated.
    Rule {
        /// The line that was being executed.
        line: usize,
        /// The violation.
        violation: Violation,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line { line, text, found } => write!(f, "line {line}: `{text}`: {found}"),
            Self::Rule { line, violation } => write!(f, "after line {line}: {violation}"),
        }
    }
}

/// The result of running a scenario.
#[derive(Clone, Debug)]
pub struct ScenarioResult {
    /// The failure, if any.
    pub failure: Option<Failure>,
    /// The lines of the trace.
    pub trace: Vec<String>,
}

impl Scenario {
    /// Parses a scenario.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        script::parse(text)
    }

    /// Returns the planted bug that must make the scenario fail.
    pub fn planted_bug(&self) -> PlantedBug {
        self.planted_bug
    }

    /// Runs the scenario. The seed only varies the microseconds that a process takes to wake up.
    pub fn run(&self, seed: u64, bugs: PlantedBugs, application: Application) -> ScenarioResult {
        runner::run(self, seed, bugs, application)
    }
}
