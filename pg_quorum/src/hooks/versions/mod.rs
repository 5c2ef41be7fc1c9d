//! The hooks that differ between major versions: the storage manager's row, and adapters from each version's signatures to
//! the common hooks.

#[cfg(feature = "pg18")]
mod async_reads;
mod executor_run;
#[cfg(not(feature = "pg15"))]
mod since16;
#[cfg(any(feature = "pg17", feature = "pg18"))]
mod since17;
mod smgr_table;
#[cfg(any(feature = "pg15", feature = "pg16"))]
mod until16;
#[cfg(feature = "pg15")]
mod v15;
#[cfg(feature = "pg16")]
mod v16;
#[cfg(feature = "pg17")]
mod v17;
#[cfg(feature = "pg18")]
mod v18;

pub use executor_run::register as register_executor_run;
#[cfg(any(feature = "pg17", feature = "pg18"))]
pub use since17::create_no_slot;
#[cfg(any(feature = "pg15", feature = "pg16"))]
pub use until16::create_no_slot;
#[cfg(feature = "pg15")]
pub use v15::{connect_upstream, find};
#[cfg(feature = "pg16")]
pub use v16::{connect_upstream, find};
#[cfg(feature = "pg17")]
pub use v17::{connect_upstream, find};
#[cfg(feature = "pg18")]
pub use v18::{connect_upstream, find};
