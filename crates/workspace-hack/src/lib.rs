//! This crate has only dependencies.
//!
//! Cargo gives a dependency the features that the selected packages need. So `xtask`, the product and the tests would each get their
//! own `serde`, and their own build of everything above it. `xtask` selects this package in every build, and one of its tests names
//! the features that are missing here.
