//! The local files of a running server: the rules of [`crate::cache`], applied to md files and disks.
//!
//! [`free_space`] and [`sequences`] log the changes that would otherwise exist only in these files.

pub mod cache_files;
pub mod disks;
#[allow(unsafe_code)] // reads and logs pages through PostgreSQL
pub mod free_space;
#[allow(unsafe_code)] // calls `md.c`
pub mod md_files;
pub mod orphans;
mod packed_file;
#[allow(unsafe_code)] // maps the presence table
pub mod presence_file;
#[allow(unsafe_code)] // opens and reads relations
pub mod prewarm;
#[allow(unsafe_code)] // reads and logs pages through PostgreSQL
pub mod sequences;
#[allow(unsafe_code)] // syncs file systems in a forked child
pub mod write_out;
