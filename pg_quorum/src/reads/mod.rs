//! How a page comes to a process that reads it: from the local page cache, or from storage, which is asked ahead of scans.
//!
//! No `unsafe`: the caller's page is a `&mut Page`, and md files are reached through [`crate::local::md_files`].

pub mod fetch;
mod kept_pages;
pub mod read_ahead;
pub mod replica;
pub mod replica_files;

/// Gives up what this process has requested or kept for the transaction that has ended.
pub fn end_transaction() {
    read_ahead::give_up();
    replica::forget_fetched();
}
