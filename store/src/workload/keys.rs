//! The key distribution of a workload.

use serde::{Deserialize, Serialize};

/// The keys of a workload, which are partitioned among its sessions.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    /// The total number of keys.
    pub count: u32,
    /// The access distribution.
    pub skew: Skew,
}

/// Key access distribution.
#[derive(
    Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Skew {
    /// All keys are equally likely.
    Uniform,
    /// The n-th key is accessed about 1/n as often as the first.
    Zipf,
}

impl Keys {
    /// Returns one session's share, which is at least one key.
    pub fn share(self, sessions: usize) -> Self {
        Self { count: self.count.div_ceil(sessions as u32).max(1), ..self }
    }

    /// Draws a random key index.
    pub(super) fn draw(self, rng: &mut fastrand::Rng) -> usize {
        let index = match self.skew {
            Skew::Uniform => rng.u32(..self.count),
            Skew::Zipf => (f64::from(self.count) + 1.0).powf(rng.f64()) as u32 - 1,
        };
        index.min(self.count - 1) as usize
    }
}

impl std::fmt::Display for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys{}", self.count, if self.skew == Skew::Zipf { " (zipf)" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentage of draws that hit the first 10, 100 and 1,000 keys.
    fn shares(skew: Skew) -> [usize; 3] {
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn: Vec<usize> = (0..200_000).map(|_| Keys { count: 1000, skew }.draw(&mut rng)).collect();
        [10, 100, 1000].map(|first| (drawn.iter().filter(|key| **key < first).count() + 1000) / 2000)
    }

    #[test]
    fn draws_follow_distribution() {
        assert_eq!(shares(Skew::Uniform), [1, 10, 100]);
        assert_eq!(shares(Skew::Zipf), [35, 67, 100]);
    }
}
