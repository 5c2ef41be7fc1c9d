//! The differences between PostgreSQL's versions, and the checks that the server matches this build.
//!
//! The modules of the major versions have the same items, apart from those that only their own hooks need. `since17` has what
//! 17 and 18 have in common.

pub mod layouts;
pub mod minor_release;

#[cfg(any(feature = "pg17", feature = "pg18"))]
mod since17;
#[cfg(feature = "pg15")]
pub mod v15;
#[cfg(feature = "pg17")]
pub mod v17;
#[cfg(feature = "pg18")]
pub mod v18;
