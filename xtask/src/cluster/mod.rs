//! A deployment for manual use: six nodes, a server, a supervisor and a gateway in one directory.

mod archive;
mod down;
mod nodes;
mod record;
mod servers;
mod service;
mod up;

pub use down::down;
pub use up::{UpOptions, default_directory, up};
