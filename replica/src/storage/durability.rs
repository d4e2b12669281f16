//! What an acknowledgement promises.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What an acknowledgement promises (`paper-notes/rules.md`). A fast ack promises memory, not disk.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The paper's: an op survives the loss of up to f replicas, process or machine.
    #[default]
    Memory,
    /// As `memory`, and a crashed process loses nothing. A power loss of all hosts loses at most the last `loss_window_ms`.
    Process,
    /// Survives all machines at once.
    Disk,
}

impl Durability {
    /// The word in `cluster.toml` and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Process => "process",
            Self::Disk => "disk",
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
