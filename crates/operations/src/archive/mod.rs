//! A volume's archive: finding it, judging it, and restoring from it.

pub mod health;
pub mod journal;
mod plan;
pub mod progress;
pub mod restore;
pub mod source;
