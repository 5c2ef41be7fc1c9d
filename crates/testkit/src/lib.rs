//! What the tests of several crates share.
//!
//! * [`seeds`]: runs a simulation with many seeds
//! * [`Random`]: the numbers of one seed
//! * [`Oracle`]: judges what clients see
//! * [`history`]: checks transactions for snapshot isolation
//! * `records`: small, real WAL records

pub mod history;
mod oracle;
mod random;
#[cfg(feature = "records")]
pub mod records;
pub mod seeds;

pub use oracle::Oracle;
pub use random::Random;
