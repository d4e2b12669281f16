//! Pairs each benchmark run with the baseline run of the same repetition, and computes the ratios of their metrics.

use super::{quantile, round};

/// A run that can be paired with another run of the same repetition.
pub trait Repeat {
    /// Returns the index of the repetition. The runs of one repetition were interleaved.
    fn repeat(&self) -> usize;
    /// Returns the number of completed requests.
    fn requests(&self) -> u64;
}

/// Runs, each with its baseline run.
#[derive(Debug)]
pub struct Pairs<'r, R>(Vec<(&'r R, &'r R)>);

impl<'r, R: Repeat> Pairs<'r, R> {
    /// Pairs each run with the run in `base` from the same repetition. Skips runs that completed no request.
    pub fn of(runs: impl Iterator<Item = &'r R>, base: impl Iterator<Item = &'r R>) -> Self {
        let has_responses = |run: &&R| run.requests() > 0;
        let base: Vec<&R> = base.filter(has_responses).collect();
        let baseline_of = |run: &R| base.iter().find(|base| base.repeat() == run.repeat()).copied();
        Self(runs.filter(has_responses).filter_map(|run| Some((run, baseline_of(run)?))).collect())
    }

    /// Returns the number of pairs.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the median ratio of a metric, or `None` if there are no pairs or a ratio is not finite.
    pub fn median(&self, value: fn(&R) -> f64) -> Option<f64> {
        self.quantile(0.5, value)
    }

    /// Returns the lower and upper quartile of the ratios.
    pub fn quartiles(&self, value: fn(&R) -> f64) -> Option<[f64; 2]> {
        Some([self.quantile(0.25, value)?, self.quantile(0.75, value)?])
    }

    fn quantile(&self, q: f64, value: fn(&R) -> f64) -> Option<f64> {
        let ratios: Vec<f64> = self.0.iter().map(|(run, base)| value(run) / value(base)).collect();
        quantile(&ratios, q).map(|ratio| round(ratio, 3))
    }
}
