//! The link worker's periodic checks of the nodes, the archive, the local disks and the backends, and the status for SQL.

pub mod archive_watch;
pub mod backends_rounds;
pub mod credential_watch;
pub mod follower_watch;
pub mod lost_writes;
pub mod quorum_watch;
pub mod segment_watch;
pub mod share_watch;
pub mod status;
pub mod zone_watch;
