//! How many keys a load has, and which of them comes next.

use serde::{Deserialize, Serialize};

/// The keys of a load. Each session has its share of them.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    /// Of all sessions together.
    pub count: u32,
    /// How often each is asked for.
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
    /// Those of one of so many sessions: one at least.
    pub fn share(self, sessions: usize) -> Self {
        Self { count: self.count.div_ceil(sessions as u32).max(1), ..self }
    }

    /// The index of one, by chance.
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

    /// Of a hundred draws so many are of the first ten, the first hundred and all of a thousand keys.
    fn shares(skew: Skew) -> [usize; 3] {
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn: Vec<usize> = (0..200_000).map(|_| Keys { count: 1000, skew }.draw(&mut rng)).collect();
        [10, 100, 1000].map(|first| (drawn.iter().filter(|key| **key < first).count() + 1000) / 2000)
    }

    #[test]
    fn keys_are_drawn_as_their_skew_says() {
        assert_eq!(shares(Skew::Uniform), [1, 10, 100]);
        assert_eq!(shares(Skew::Zipf), [35, 67, 100]);
    }
}
