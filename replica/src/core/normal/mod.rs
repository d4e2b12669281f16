//! Normal operation (VR section 4.1). `leader`, `follower`, `requests` and `apply` connect the components to the replica's inputs.

mod apply;
mod check_quorum;
mod divergence;
mod follower;
mod leader;
mod requests;

pub use apply::SnapshotTrigger;
pub use follower::Follower;
pub use leader::Leader;
pub use requests::Quota;
