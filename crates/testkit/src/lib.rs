//! What the tests of several crates share.
//!
//! * [`seeds`]: runs a simulation with many seeds
//! * [`Random`]: the numbers of one seed
//! * [`Oracle`]: judges what clients see
//! * `records`: small, real WAL records

mod oracle;
mod random;
#[cfg(feature = "records")]
pub mod records;
pub mod seeds;

pub use oracle::Oracle;
pub use random::Random;
