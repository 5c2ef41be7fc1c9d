//! Databases of a supervisor, behind a gateway. Each part has a deployment of its own.

pub mod defaults;
pub mod gateway;
pub mod moves;
pub mod neighbor;
pub mod restores;
mod service;
pub mod sleepers;
pub mod starts;
