//! A deployment for manual use: six nodes and a server in one directory.

mod archive;
mod down;
mod nodes;
mod record;
mod servers;
mod up;

pub use down::down;
pub use up::{UpOptions, default_directory, up};
