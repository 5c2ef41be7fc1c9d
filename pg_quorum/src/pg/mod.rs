//! Calls into PostgreSQL. Each file is a thin wrapper with a safe face, and imports only [`crate::os`] from the rest of the crate.
//!
//! [`version`] is the module of the major version that the library is built for. Apart from `hooks::versions`, no other code
//! depends on the version.
#![allow(unsafe_code)] // calls into PostgreSQL and the C library

pub mod access_files;
pub mod config;
pub mod config_files;
pub mod forward;
pub mod process;
pub mod report;
pub mod server;
pub mod session;
pub mod sites;
pub mod storage;
pub mod versions;
pub mod xlog;

pub use version::MAJOR;
#[cfg(feature = "pg15")]
pub use versions::v15 as version;
#[cfg(feature = "pg16")]
pub use versions::v16 as version;
#[cfg(feature = "pg17")]
pub use versions::v17 as version;
#[cfg(feature = "pg18")]
pub use versions::v18 as version;
