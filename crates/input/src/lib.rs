//! Reads values and files as people type them. Flags, configuration files and credentials all pass through here, so that a spelling
//! means the same everywhere.

mod credentials;
mod quantity;
mod text;
mod time;

pub use credentials::parse_credentials;
pub use quantity::{Days, Milliseconds, Period, Seconds, Size};
pub use text::{read_text, split_addresses};
pub use time::parse_time;

/// A value that cannot be read. The message says what was expected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(String);
