//! Normal operation (VR section 4.1). `leader`, `follower`, `requests`, `admission`, `store` and `apply` connect the components to the replica's inputs.

mod admission;
mod apply;
mod check_quorum;
mod deferred;
mod divergence;
mod faults;
mod features;
mod follower;
mod leader;
mod requests;
mod slow_disk;
mod space;
mod state_check;
mod store;

pub use admission::Quota;
pub use deferred::Deferred;
pub use divergence::Divergence;
pub use features::Features;
pub use follower::Follower;
pub use leader::Leader;
pub(crate) use space::LogClaim;
pub use space::Space;
pub use state_check::StateCheck;
pub use store::SnapshotTrigger;
