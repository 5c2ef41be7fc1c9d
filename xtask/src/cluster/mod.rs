//! A deployment for manual use: six nodes, a server, a supervisor and a gateway in one directory, and optionally a second region.

mod archive;
mod directory;
mod down;
mod nodes;
mod record;
mod regions;
mod servers;
mod service;
mod three_regions;
mod tools;
mod up;

pub use down::down;
pub use three_regions::NAMES as REGION_NAMES;
pub use up::{UpOptions, default_directory, up};
