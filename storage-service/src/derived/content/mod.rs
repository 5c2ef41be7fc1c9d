//! A volume's content as a whole: what an import brings, and what a compute starts from.

pub mod base;
pub mod compute_image;
pub mod import;
pub mod origin;
pub mod wal_bytes;
