//! The two ways in which a request can go without its answer.

use proto::{WireError, v1};
use quorum::Refused;
use tonic::Status;

/// The reason why there is no answer, which is reported either in the reply or as an error of the call.
#[derive(Debug)]
pub enum NoAnswer {
    Refused(Refused),
    Failed(Status),
}

impl NoAnswer {
    /// Returns the refusal to put into the reply.
    ///
    /// # Errors
    /// The error with which the call ends instead.
    pub fn into_refusal(self) -> Result<v1::Refused, Status> {
        match self {
            NoAnswer::Refused(refused) => Ok(refused.into()),
            NoAnswer::Failed(status) => Err(status),
        }
    }

    /// Returns the fields `refused` and `failure` of the message that ends a framed stream.
    pub fn into_last_message(self) -> (Option<v1::Refused>, Option<v1::StreamFailure>) {
        match self {
            NoAnswer::Refused(refused) => (Some(refused.into()), None),
            NoAnswer::Failed(status) => {
                let failure = v1::StreamFailure {
                    code: status.code().into(),
                    message: status.message().to_owned(),
                };
                (None, Some(failure))
            }
        }
    }
}

impl From<Refused> for NoAnswer {
    fn from(refused: Refused) -> Self {
        NoAnswer::Refused(refused)
    }
}

impl From<Box<Refused>> for NoAnswer {
    fn from(refused: Box<Refused>) -> Self {
        NoAnswer::Refused(*refused)
    }
}

impl From<Status> for NoAnswer {
    fn from(status: Status) -> Self {
        NoAnswer::Failed(status)
    }
}

impl From<WireError> for NoAnswer {
    fn from(error: WireError) -> Self {
        NoAnswer::Failed(error.into())
    }
}

impl From<tokio::task::JoinError> for NoAnswer {
    fn from(error: tokio::task::JoinError) -> Self {
        NoAnswer::Failed(Status::internal(error.to_string()))
    }
}
