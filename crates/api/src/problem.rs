//! The body of every error response.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// The request is wrong in itself (400).
    Invalid,
    /// The token is missing or wrong (401), or does not permit the request (403).
    Unauthorized,
    /// There is no such database or route (404).
    NotFound,
    /// The database's state does not permit the request (409).
    Conflict,
    /// The request may have taken effect in part, and can be repeated (503).
    Unavailable,
}

/// The reason why a request has failed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    pub kind: ProblemKind,
    pub message: String,
}

impl Problem {
    fn new(kind: ProblemKind, message: impl Display) -> Problem {
        Problem {
            kind,
            message: format!("{message:#}"),
        }
    }

    pub fn invalid(message: impl Display) -> Problem {
        Problem::new(ProblemKind::Invalid, message)
    }

    pub fn unauthorized(message: impl Display) -> Problem {
        Problem::new(ProblemKind::Unauthorized, message)
    }

    pub fn not_found(message: impl Display) -> Problem {
        Problem::new(ProblemKind::NotFound, message)
    }

    pub fn conflict(message: impl Display) -> Problem {
        Problem::new(ProblemKind::Conflict, message)
    }

    pub fn unavailable(message: impl Display) -> Problem {
        Problem::new(ProblemKind::Unavailable, message)
    }
}
