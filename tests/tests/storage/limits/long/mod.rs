//! Tests that take more than a few seconds.

mod disk;
mod memory;
mod quota;
