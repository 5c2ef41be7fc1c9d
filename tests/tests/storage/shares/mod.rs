//! Volumes with shares: six copies of the log, and three of each page.

mod long;
mod quick;
mod support;
