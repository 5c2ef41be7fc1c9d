//! Tests that take more than a few seconds.

mod capacity;
mod clones;
mod disasters;
mod healing;
mod replicas;
mod servers;
mod splits;
