//! Followers: volumes in other regions, whose epochs' holders append the log of a source.
//!
//! ```text
//!              switchover: at the source's end            promotion: at the follower's own end
//!  primary ──▶ follows the successor ···▶ follower ──▶ primary ◀── follower
//! ```
//! * `role`: who may take a volume, and how its role changes
//! * `lineage`: which of a source's records a follower may append
//! * `report`: what relays tell the segments of both volumes
//! * `known`: the followers that a volume remembers
//! * `rejoin`: the identities of the volumes that replace a diverged one
//! * `bound`, `gate`: the bound on loss, and which commits wait because of it

mod bound;
mod gate;
mod known;
mod lineage;
#[doc(hidden)]
pub mod rejoin;
mod report;
mod role;

pub use bound::{BoundReport, LossBound, SavedBound};
pub use gate::LossGate;
#[doc(hidden)]
pub use known::KnownFollower;
pub use lineage::{Continuation, continuation};
pub use report::{
    FollowerListing, FollowerReport, FollowerState, Followers, MAX_FOLLOWERS, MAX_MESSAGE_BYTES, SourceWriter,
};
#[doc(hidden)]
pub use role::supersedes;
pub use role::{
    KnownRole, SwitchoverObstacle, Taker, WrongRole, check_switchover, demoted, is_handed_over, promoted,
};
