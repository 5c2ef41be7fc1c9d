//! The supervisor's databases on the storage nodes: records, branches at a time, healing, deletion and keys.

mod long;
mod lost_machines;
mod sleepers;
mod support;
