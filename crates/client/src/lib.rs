//! The client side of the storage service, for a compute and for tools. It knows nothing of PostgreSQL.
//!
//! * [`probe`]: queries the status of each address
//! * [`create_volume`], [`import_base`]: create a volume and its first content
//! * [`VolumeList`], [`locate_volume`], [`delete_volume`]: list volumes, find the members of one, delete one
//! * [`Copies`], [`NodeHealth`]: the copies that a volume lacks, and the resources and credentials of a node
//! * [`rename_volume`], [`with_name_lock`]: change a name, and keep other clients from taking it
//! * [`clone_volume`]: creates a volume that shares the files of another one
//! * [`Restore`], [`ArchiveWatch`]: create a volume from an archive, and follow the state of an archive
//! * [`NodeAdmin`]: creates and removes single segments
//! * [`take_volume`]: takes a volume under a new epoch and returns an [`Attachment`]
//! * [`renew_volume`]: gets a later epoch for the writer that holds the volume
//! * [`Appender`]: appends the log under that epoch
//! * [`Healer`], [`Maintenance`]: replace members under that epoch
//! * [`split_volume`], [`LocatedVolume::shares`]: divide its pages into shares, and show their holders
//! * [`LogFollower`], [`Relay`]: stream the durable log, and append it to a follower
//! * [`Switchover`], [`HeldVolume`]: change the role of a volume
//! * [`RebuildPlan`]: gives a volume that has only three members left a write quorum again
//! * [`update_slots`]: changes the volume's replication slots under that epoch
//! * [`VolumeValues`]: loads and saves its configuration and statistics
//! * [`save_record`], [`NodeWatch`]: make it a supervisor's database, and poll all volumes without opening them
//! * [`set_loss_bound`], [`LocatedVolume::loss_bound`]: make its commits wait for a follower
//! * [`set_quota`], [`LocatedVolume::quota`]: limit its size, and show how much of that is used
//! * [`PageReader`], [`compute_image`], [`read_wal`], [`control_file`]: read what storage derives from the log
//! * [`observe_volume`], [`HeldReadPoint`], [`PositionKeeper`]: read without taking the volume
//! * [`Announcer`], [`ServerList`]: announce a server to the nodes, and list the servers of a volume
//!
//! Everything runs on the caller's tokio runtime, which may be a current-thread one. A connection's tasks live on the
//! runtime that created it, so an appender and a page reader on two runtimes share nothing.

mod admin;
mod appender;
mod archive_watch;
mod channel;
mod clone;
mod config;
mod copies;
mod create;
mod delete;
mod error;
mod follow;
mod heal;
mod health;
mod hold;
mod import;
mod import_origin;
mod import_pace;
mod join;
mod keep_readable;
mod locate;
mod log_end;
mod name_lock;
mod node_archives;
mod node_watch;
mod observe;
mod pages;
mod probe;
mod quorum_call;
mod rebuild;
mod record;
mod rename;
mod restore;
mod restore_nodes;
mod shares;
mod slots;
mod split;
mod state;
mod status;
mod succession;
mod take;
mod values;
mod volumes;

pub use admin::NodeAdmin;
pub use appender::{
    AppendLimits, Appender, Durability, LaneState, LatencyStats, NoWalSource, SegmentStats, Senders,
    WalBatch, WalSource, WalSourceError,
};
pub use archive_watch::ArchiveWatch;
pub use clone::{
    CloneError, CloneIdentity, Cloned, NewClone, clone_volume, clone_volume_as, clone_volume_without_archive,
    new_system_identifier,
};
pub use config::{ClientConfig, ConfigError, Timeouts, Transport};
pub use copies::{Copies, is_complete_copy};
pub use create::{
    CreateError, choose_membership, choose_nodes, create_drill_volume, create_drill_volume_with_shares,
    create_volume, create_volume_beside, create_volume_with_shares,
};
pub use delete::{DeleteError, Deleted, delete_volume, running_writer};
pub use error::CallError;
pub use follow::{
    FollowedEvent, HeldVolume, LogFollower, OfferedLog, Promotion, Relay, RoleError, Switchover, load_slots,
};
#[doc(hidden)]
pub use follow::{Rivalry, Standing, forget_follower, known_followers};
pub use heal::{
    CopyProgress, Healer, HealingEvent, HealingProgress, Maintenance, candidates, order_replacement,
    order_split, rank_nodes, rank_successors,
};
pub use health::{NodeHealth, ServerCredentials};
pub use hold::HeldReadPoint;
pub use import::{ImportError, Imported, Source, import_base, import_base_from};
pub use import_origin::ImportOrigin;
pub use keep_readable::{KeptAt, PositionKeeper};
pub use locate::{LocateError, LocatedVolume, highest_membership, locate_volume};
pub use log_end::{LogEnd, observe_log_end};
#[doc(hidden)]
pub use name_lock::MajorityLock;
pub use name_lock::{NameLockError, with_name_lock};
#[doc(hidden)]
pub use node_archives::{NodeArchive, archive_now, node_archives};
pub use node_watch::{NodeWatch, further_addresses};
pub use observe::{ObserveError, observe_volume};
pub use pages::{
    PageContent, PageError, PageReader, PageRequest, Pages, ReadStats, SlruRequest, UnchangedRequest,
};
pub use probe::{NodeReport, probe};
pub use proto::convert::{RestoreRequest, RestoreStep};
pub use quorum::writer::heal::{SplitObstacle, SplitStep};
pub use quorum::writer::{Attachment, Fenced};
pub use rebuild::{RebuildFailure, RebuildPlan};
#[doc(hidden)]
pub use record::load_record;
pub use record::{RecordError, copy_quota, save_record, set_loss_bound, set_quota};
pub use rename::{RenameError, Renamed, current_name, last_renaming, rename_volume};
pub use restore::{Restore, RestoreError, ShareSource};
pub use restore_nodes::{RestoreNodesError, choose_restore_membership, choose_restore_nodes};
pub use shares::ShareStatus;
pub use slots::{DurableSlots, SlotsError, update_slots};
pub use split::{SplitError, SplitPlan, locate_with_spares, split_volume};
pub use state::{
    ImageEvent, ImageReader, StateError, WalChunk, WalReader, compute_image, control_file, read_wal,
    redo_point,
};
pub use status::{NodeStatus, SegmentCounters, SegmentStatus};
pub use succession::{Announcer, NoQuorum, RunningServers, ServerList, lease_clock};
pub use take::{
    EmptyVolume, OwnFiles, ReadyVolume, TakeError, TakeRequest, Taken, renew_volume, take_volume,
    take_volume_as,
};
pub use values::{ValueError, VolumeValues};
pub use volumes::{ListedVolume, VolumeList};
