//! Carries out the rules of `quorum::follow`.
//!
//! * `log`: the stream of a volume's durable log
//! * `relay`: appends that stream to a follower
//! * `progress`, `reporter`: the relay's reports
//! * `beside_log`: copies the source's replication slots, configuration and quota
//! * `known`: the followers that a source remembers
//! * `hold`: an epoch under which a role changes
//! * `switchover`, `drain`, `take_back`, `source_archive`: makes a follower the primary
//! * `rivals`: fences a former primary that has returned

mod beside_log;
mod bound;
mod drain;
mod hold;
mod known;
mod log;
mod progress;
mod relay;
mod reporter;
mod rivals;
mod source_archive;
mod switchover;
mod take_back;

pub use beside_log::load_slots;
pub(crate) use drain::is_switchover;
pub use hold::{HeldVolume, RoleError};
pub use known::{forget_follower, known_followers};
pub use log::{FollowedEvent, LogFollower, OfferedLog};
pub use relay::Relay;
pub use rivals::{Rivalry, Standing};
pub use switchover::{Promotion, Switchover};
