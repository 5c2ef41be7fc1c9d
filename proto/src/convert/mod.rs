//! Wire types to domain types and back, one module for each family of messages.

mod admin;
mod archive;
mod clone;
mod common;
mod content;
mod follow;
mod peer;
mod renaming;
mod segment;
mod slots;
mod succession;
mod values;

pub use archive::{RestoreRequest, RestoreStep};
pub use clone::CloneRequest;
pub use common::{
    history_from_wire, history_to_wire, optional_epoch, share_count_from_wire, share_from_wire,
    uuid_from_wire, uuid_to_wire,
};
pub use follow::lineage_from_wire;
pub use peer::{PeerAnswer, PeerOffer, PeerQuestion, PullRequest};
pub use segment::promise_outcome;
pub use slots::{decode_slots, encode_slots};

/// An invalid message, which was not acted on.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum WireError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{what} has {bytes} bytes instead of 16")]
    UuidLength { what: &'static str, bytes: usize },
    #[error("{what} {value} is out of range")]
    OutOfRange { what: &'static str, value: u64 },
    #[error(transparent)]
    History(#[from] types::HistoryError),
    #[error(transparent)]
    VolumeName(#[from] types::InvalidVolumeName),
    #[error("the volume needs a newer release of pg_quorum: {0}")]
    Major(#[from] types::UnsupportedMajor),
    #[error("the node has protocol version {0}, but at least {own} is needed: upgrade quorumd", own = crate::VERSION)]
    OldNode(u64),
    #[error("the node needs protocol version {0} or later, but this program has {own}: upgrade the extension and quorumctl", own = crate::VERSION)]
    OldClient(u64),
}

impl From<WireError> for tonic::Status {
    fn from(error: WireError) -> tonic::Status {
        tonic::Status::invalid_argument(error.to_string())
    }
}
