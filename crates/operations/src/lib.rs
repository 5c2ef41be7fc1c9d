//! The procedures on volumes, which `quorumctl`, the supervisor and the operator share.
//!
//! They print nothing, and read no home directory, and of the environment only an object store's variables: a [`Caller`] supplies
//! credentials and receives progress. Each may be canceled by dropping its runtime, and then repeated. Their futures are not `Send`.

#[doc(hidden)]
pub mod archive;
pub mod authority;
#[doc(hidden)]
pub mod clone;
mod context;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod failover;
mod failure;
#[doc(hidden)]
pub mod followed;
#[doc(hidden)]
pub mod follower;
#[doc(hidden)]
pub mod heal;
#[doc(hidden)]
pub mod past_copy;
#[doc(hidden)]
pub mod rebuild;
pub mod regions;
#[doc(hidden)]
pub mod replace;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod survey;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod upgrade;
#[doc(hidden)]
pub mod volume_tokens;
#[doc(hidden)]
pub mod wal_file;

#[doc(hidden)]
pub use context::{Caller, Context};
#[doc(hidden)]
pub use failure::FailureKind;
