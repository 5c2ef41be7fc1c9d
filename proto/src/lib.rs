//! The storage service's wire protocol (`proto/*.proto`) and its conversions to domain types.
//!
//! Wire types stop here: all crates that use this one work with the domain's types. Conversions from the wire are
//! strict: a missing message, a UUID of the wrong length or an unknown number is an error.

pub mod convert;
pub mod frames;

pub mod v1 {
    #![allow(missing_docs, clippy::all, clippy::pedantic)] // generated code
    tonic::include_proto!("pg_quorum.v1");
}

pub use convert::WireError;

/// The version of the protocol, which a node reports in its status. A client needs nodes of at least its own version.
pub const VERSION: u64 = 4;
/// The oldest version of a client that a node of this version serves.
pub const OLDEST_CLIENT_VERSION: u64 = 3;

/// The header of an announcement with the expiry of the server's certificate, in seconds since 1970. The connection's own
/// certificate would not show a renewal.
pub const CERTIFICATE_EXPIRY_HEADER: &str = "certificate-expires-at";

/// The header of a `FollowLog` call that asks for the log in the archive of a follower's source.
#[doc(hidden)]
pub const SOURCE_ARCHIVE_HEADER: &str = "from-source-archive";

/// The header of a `GetHealth` reply that says whether the node needs tokens.
#[doc(hidden)]
pub const NEEDS_TOKENS_HEADER: &str = "needs-tokens";

/// The headers of `Status` that concern the archive. `segment.proto` describes them.
#[doc(hidden)]
pub mod archive_headers {
    pub const NOW: &str = "archive-now";
    pub const HAS_VALUES: &str = "archive-has-values";
    pub const URL: &str = "archive-url-bin";
    pub const NODE_CREATED_AT: &str = "node-created-at";
}
