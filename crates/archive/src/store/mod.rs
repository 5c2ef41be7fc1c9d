//! Real stores: S3 and compatible ones, Google Cloud Storage, Azure, and folders.
//!
//! * `requests`: the requests, and their errors
//! * `bucket`: the client for a bucket, which follows the file of credentials
//! * `settings`: the checks of its settings
//! * `transfer`: its timeouts
//! * `folder`: the files in a folder that are not objects

mod bucket;
mod folder;
mod requests;
mod settings;
mod transfer;

pub(crate) use requests::RealStore;

/// The size from which an upload counts as large: worth a request to avoid it, and a place in the queue.
pub(crate) const LARGE_BYTES: u64 = 256 << 10;
