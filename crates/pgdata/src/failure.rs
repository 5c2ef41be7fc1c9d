//! Why an attach failed, in the form of PostgreSQL's messages.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The primary message, detail and hint that the server logs with the FATAL that ends the start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// The failure lasts only until enough nodes answer.
    pub ends_with_nodes: bool,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl std::error::Error for Failure {}

impl Failure {
    pub fn new(message: impl Into<String>) -> Failure {
        Failure {
            message: message.into(),
            detail: None,
            hint: None,
            ends_with_nodes: false,
        }
    }

    #[must_use]
    pub fn detail(mut self, detail: impl Into<String>) -> Failure {
        self.detail = Some(detail.into());
        self
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// Marks a failure that lasts only until enough nodes answer.
    #[must_use]
    pub fn until_nodes_answer(mut self) -> Failure {
        self.ends_with_nodes = true;
        self
    }

    /// For `map_err`: returns a failure whose message begins with "could not" and `verb`.
    pub fn file(verb: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
        let path = path.display().to_string();
        move |error| Failure::new(format!("could not {verb} \"{path}\": {error}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
