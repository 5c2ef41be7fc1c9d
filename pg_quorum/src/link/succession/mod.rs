//! This server's part in failovers. `quorum::succession` has the rules.
//!
//! * [`lease`]: a writer renews its lease
//! * [`handover`]: a writer gives the volume to a replica that has asked for it
//! * [`resignation`]: a writer that accepts no clients asks a replica to take over
//! * [`candidacy`]: a replica announces itself, and decides when to take the volume
//! * `upstream`: a replica gets its log from the current writer, or from the nodes
//! * `region`: whether the volume is a follower, and whether its log arrives
//! * `self_check`: a replica finds out whether it is fit to take over
//! * `lag`: a replica measures how far behind it is
//! * [`role`]: the restart of the server's processes, by which it changes its role

pub mod candidacy;
pub mod handover;
mod lag;
pub mod lease;
mod region;
pub mod resignation;
pub mod role;
mod self_check;
mod upstream;
