//! Runs a benchmark scenario: shows its progress, handles Ctrl-C, writes its report and derives the exit code.

use std::path::{Path, PathBuf};

use super::bench::plot;
use super::bench::progress::Progress;
use super::cluster::ClusterError;
use super::error::BenchError;
use super::report::Report;
use super::report_files;
use crate::exit::{EXIT_DONE, EXIT_FAILED};

/// The output of a completed scenario.
#[derive(Default)]
pub(super) struct Results {
    pub text: String,
    pub json: String,
    /// The directory for charts, and their data.
    pub plot: Option<(PathBuf, Report)>,
    /// Error messages. The command fails unless this is empty.
    pub errors: Vec<String>,
    /// The last line of the output if there are no errors.
    pub success: Option<String>,
}

/// Runs a scenario of `steps` measurements. Its clusters are gone before the results are printed.
pub(super) fn run(
    steps: usize,
    json: Option<&Path>,
    scenario: impl FnOnce(&mut Progress) -> Result<Results, BenchError>,
) -> Result<u8, BenchError> {
    let results = scenario(&mut Progress::new(steps));
    results.map_or_else(interrupted, |results| results.publish(json))
}

/// Turns Ctrl-C into an exit code, and passes other errors on.
pub(super) fn interrupted(error: BenchError) -> Result<u8, BenchError> {
    match error {
        BenchError::Cluster(ClusterError::Interrupted) => {
            eprintln!("interrupted; all temporary resources were removed");
            Ok(EXIT_FAILED)
        }
        other => Err(other),
    }
}

/// Returns the error for `count` bad responses, if there were any.
pub(super) fn bad_responses(count: u64) -> Vec<String> {
    Vec::from_iter((count > 0).then(|| format!("{count} responses were wrong or missing")))
}

impl Results {
    pub(crate) fn new(text: String, report: &impl serde::Serialize, errors: Vec<String>) -> Self {
        let json = serde_json::to_string_pretty(report).expect("numbers and strings serialise");
        Self { text, json, errors, ..Self::default() }
    }

    pub(crate) fn publish(&self, json: Option<&Path>) -> Result<u8, BenchError> {
        println!("{}", self.text);
        if let Some(path) = json {
            report_files::write(path, &self.json)?;
        }
        if let Some((directory, report)) = &self.plot {
            plot::command::publish(vec![("the report".to_owned(), report.clone())], directory)?;
        }
        Ok(self.verdict())
    }

    /// Prints the errors or the success line, and returns the exit code.
    pub(crate) fn verdict(&self) -> u8 {
        if !self.errors.is_empty() {
            self.errors.iter().for_each(|error| eprintln!("error: {error}"));
            return EXIT_FAILED;
        }
        self.success.iter().for_each(|line| println!("{line}"));
        EXIT_DONE
    }
}
