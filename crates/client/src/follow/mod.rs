//! Carries out the rules of `quorum::follow`.
//!
//! * `log`: the stream of a volume's durable log
//! * `relay`: appends that stream to a follower
//! * `progress`, `reporter`: the relay's reports
//! * `beside_log`: copies the source's replication slots and configuration
//! * `hold`: an epoch under which a role changes
//! * `switchover`, `drain`, `take_back`: makes a follower the primary

mod beside_log;
mod bound;
mod drain;
mod hold;
mod log;
mod progress;
mod relay;
mod reporter;
mod switchover;
mod take_back;

pub use beside_log::load_slots;
pub(crate) use drain::is_switchover;
pub use hold::{HeldVolume, RoleError};
pub use log::{FollowedEvent, LogFollower, OfferedLog};
pub use relay::Relay;
pub use switchover::{Promotion, Switchover};
