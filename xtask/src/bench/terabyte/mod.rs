//! What would grow with a volume of a terabyte, on a machine that cannot hold one.

pub mod store;
pub mod system;
