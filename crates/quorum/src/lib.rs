//! The quorum's rules without I/O. Messages go in and commands come out; there is no clock, no socket and no thread.
//!
//! * [`quorum_set`]: how many segments form a quorum, for any membership and for two at the same time
//! * [`shares`]: how many zones have each page, and which log they need
//! * [`segment`]: what a segment may promise, start and append, and what it must persist before it answers
//! * [`catch_up`]: which part of a peer's log a segment may take over
//! * [`writer`]: how a writer takes a volume: promises, the choice of the log, starts
//! * [`fork`]: the log and the members with which a clone begins
//! * [`follow`]: roles and lineages of volumes in several regions
//! * [`succession`]: which replica becomes the writer, and when
//! * [`slots`]: which version of the volume's replication slots counts
//! * [`values`]: the same for its configuration and statistics
//! * [`quota`]: which quota and which size count
//! * [`watermark`]: what is durable: SCL and VDL
//!
//! Time comes in as [`Monotonic`]; randomness (a writer's UUID) and addresses come from the caller.

pub mod catch_up;
mod clock;
pub mod follow;
pub mod fork;
pub mod quorum_set;
pub mod quota;
mod refusal;
pub mod segment;
pub mod shares;
pub mod slots;
pub mod succession;
pub mod values;
pub mod watermark;
pub mod writer;

pub use clock::Monotonic;
pub use quorum_set::{QuorumSet, write_quorum};
pub use refusal::{Refusal, Refused, RequestContext};
