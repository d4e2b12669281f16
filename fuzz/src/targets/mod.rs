//! The fuzz targets, one per module.

mod batch;
mod client_message;
mod cluster_config;
mod frame;
mod journal;
mod peer_message;
mod pinned;
mod resp;
mod snapshot;
mod transport;
mod wal;
mod wire;

/// A parser under test.
pub struct Target {
    /// The name, also used for the corpus file and the regressions directory.
    pub name: &'static str,
    /// Checks one input.
    ///
    /// # Panics
    /// If a property does not hold.
    pub run: fn(&[u8]),
    /// Returns valid encodings to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Tokens that mutations insert.
    pub dictionary: &'static [&'static [u8]],
    /// The maximum length of generated inputs.
    pub bytes_max: usize,
    /// Executions in `scripts/test --full`, in thousands.
    pub kilo_executions: u64,
}

/// All targets, slowest first so that parallel workers finish at about the same time.
pub const ALL: [Target; 11] = [
    journal::TARGET,
    transport::TARGET,
    resp::TARGET,
    cluster_config::TARGET,
    wal::TARGET,
    batch::TARGET,
    frame::TARGET,
    snapshot::TARGET,
    peer_message::TARGET,
    client_message::TARGET,
    wire::TARGET,
];

/// Returns the target called `name`.
pub fn find(name: &str) -> Option<&'static Target> {
    static TARGETS: [Target; 11] = ALL;
    TARGETS.iter().find(|target| target.name == name)
}
