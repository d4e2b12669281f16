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
mod outage;
mod repair;
mod replay_check;
mod requests;
mod slow_disk;
mod space;
mod state_check;
mod store;
mod unsynced;

pub(crate) use admission::Quota;
pub(crate) use deferred::Deferred;
pub(crate) use divergence::Divergence;
pub(crate) use features::Features;
pub(crate) use follower::Follower;
pub(crate) use leader::Leader;
pub(crate) use repair::Repair;
pub(crate) use space::{LogClaim, Space, SpaceStatus};
pub(crate) use state_check::StateCheck;
pub(crate) use store::SnapshotTrigger;
pub(crate) use unsynced::Unsynced;
