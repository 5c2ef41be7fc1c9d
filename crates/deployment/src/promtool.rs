//! The place of promtool, with which the alert rules are tested.

use std::path::PathBuf;

/// Returns the path at which `cargo xtask test` puts it.
pub fn promtool() -> PathBuf {
    crate::binaries::target_directory().join("promtool")
}
