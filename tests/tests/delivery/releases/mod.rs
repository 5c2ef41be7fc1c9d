//! The data that earlier releases have written (`tests/releases`) opens whole, and that of later ones is left alone.

mod earlier;
mod fixture;
mod interrupted;
mod later;
mod managed;
pub mod managed_fixture;
