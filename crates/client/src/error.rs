//! Errors of a request to one node.

use std::error::Error as _;
use std::time::Duration;

use proto::{WireError, v1};
use quorum::{Refusal, Refused};

/// Why a request to one node did not succeed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// No connection: the request has not been sent.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The server at this address does not speak this protocol.
    #[error("is not a pg_quorum node, or only one side uses TLS: {0}")]
    NotANode(String),
    /// No answer in time: the request may have been carried out.
    #[error("did not answer within {0:?}")]
    TimedOut(Duration),
    /// The connection broke or the node failed midway: the request may have been carried out.
    #[error("broke off: {0}")]
    Broken(String),
    /// The node refused: the request has not been carried out.
    #[error("refused: {0}")]
    Refused(Box<Refused>),
    /// The node does not accept the token, or the token does not allow this request. A new token may arrive.
    #[error("does not allow the request: {0}")]
    NotAllowed(String),
    /// The node or the volume does not fit this release.
    #[error("cannot be used: {0}")]
    Incompatible(String),
    /// An answer that makes no sense.
    #[error("sent an invalid answer: {0}")]
    Malformed(String),
}

impl CallError {
    /// Whether the same request to the same node may succeed later.
    pub fn may_succeed_later(&self) -> bool {
        match self {
            CallError::Unreachable(_)
            | CallError::TimedOut(_)
            | CallError::Broken(_)
            | CallError::NotAllowed(_) => true,
            CallError::NotANode(_) | CallError::Incompatible(_) | CallError::Malformed(_) => false,
            CallError::Refused(refused) => match refused.reason {
                Refusal::OwnerAlive
                | Refusal::NotStarted
                | Refusal::NoSpace
                | Refusal::OutOfRange
                | Refusal::Copying => true,
                Refusal::LowerEpoch
                | Refusal::Superseded
                | Refusal::NotMember
                | Refusal::Membership
                | Refusal::Damaged
                | Refusal::OtherStart => false,
            },
        }
    }

    /// Whether the request may have been carried out despite the error.
    pub fn may_have_happened(&self) -> bool {
        match self {
            // A stream is refused midway when its token expires.
            CallError::NotAllowed(_)
            | CallError::TimedOut(_)
            | CallError::Broken(_)
            | CallError::Incompatible(_)
            | CallError::Malformed(_) => true,
            CallError::Unreachable(_) | CallError::NotANode(_) | CallError::Refused(_) => false,
        }
    }

    /// Converts the refusal in a reply into an error.
    pub(crate) fn refusal(refused: v1::Refused) -> CallError {
        match Refused::try_from(refused) {
            Ok(refused) => refused.into(),
            Err(error) => error.into(),
        }
    }

    /// Returns the refusal, if the error is one.
    pub fn refused(&self) -> Option<&Refused> {
        match self {
            CallError::Refused(refused) => Some(refused),
            _ => None,
        }
    }
}

impl From<WireError> for CallError {
    fn from(error: WireError) -> CallError {
        match error {
            WireError::Major(_) | WireError::OldNode(_) | WireError::OldClient(_) => {
                CallError::Incompatible(error.to_string())
            }
            _ => CallError::Malformed(error.to_string()),
        }
    }
}

impl From<Refused> for CallError {
    fn from(refused: Refused) -> CallError {
        CallError::Refused(Box::new(refused))
    }
}

/// Classifies tonic's errors by what the caller can do about them.
impl From<tonic::Status> for CallError {
    fn from(status: tonic::Status) -> CallError {
        let mut text = status.message().to_owned();
        let mut source = status.source();
        let mut io_error = false;
        let mut protocol_error = false;
        while let Some(error) = source {
            io_error |= error.is::<std::io::Error>();
            let detail = error.to_string();
            // These errors occur if the peer answers with something other than HTTP/2 frames.
            protocol_error |= detail.contains("frame with invalid size")
                || detail.contains("FRAME_SIZE_ERROR")
                || detail.contains("unspecific protocol error")
                || detail.contains("PROTOCOL_ERROR");
            if !text.contains(&detail) {
                text = format!("{text}: {detail}");
            }
            source = error.source();
        }
        match status.code() {
            tonic::Code::Unimplemented => CallError::NotANode(text),
            tonic::Code::Unauthenticated | tonic::Code::PermissionDenied => CallError::NotAllowed(text),
            _ if protocol_error => CallError::NotANode(text),
            tonic::Code::Unavailable if io_error || text.contains("connect") => CallError::Unreachable(text),
            _ => CallError::Broken(text),
        }
    }
}

/// Waits for an answer, at most for `limit`.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.into()),
        Err(_) => Err(CallError::TimedOut(limit)),
    }
}

/// Like [`within`], for a call that older nodes lack.
pub(crate) async fn if_implemented<T>(
    timeout: Duration,
    call: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Result<Option<T>, CallError> {
    let call = async {
        match call.await {
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(tonic::Response::new(None)),
            outcome => outcome.map(|reply| reply.map(Some)),
        }
    };
    within(timeout, call).await
}
