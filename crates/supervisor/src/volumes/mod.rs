//! The databases' volumes on the storage nodes.
//!
//! * `handle`: the shared state, and the saving and finding of records
//! * `survey`: the status of all segments. Everything that polls uses it, because it opens none
//! * `catalog`: local copies of the records, and notes on unfinished work
//! * `create`, `point_in_time`, `delete`: volumes come and go
//! * `succession`: a database gets another volume, or another name
//! * `archived`, `rebuild`: databases that only the archive has, or only three nodes
//! * `servers`, `storage`, `doctor`: their state
//! * `healing`: the replacement of members while there is no writer
//! * `layout`: quotas and shares
//! * `growth`, `steps`: splits and moves
//! * `regions`, `relays`: the roles of volumes, and the relays of followers
//! * `role_changes`: new followers, switchovers, promotions and rejoins
//! * `runner`: runs the procedures of `operations`

mod archived;
mod catalog;
mod create;
mod delete;
mod doctor;
mod growth;
mod handle;
mod healing;
mod layout;
mod point_in_time;
mod rebuild;
mod regions;
mod relays;
mod rivals;
mod role_changes;
mod runner;
mod servers;
mod steps;
mod storage;
mod succession;
mod survey;

pub(crate) use archived::Archived;
pub(crate) use catalog::EarlierRecord;
pub(crate) use create::Source;
pub use handle::{Options, Volumes};
pub use layout::{WantedShares, check_quota};
pub use point_in_time::resolve_time;
pub(crate) use runner::{OPERATION_THREAD, Progress};
