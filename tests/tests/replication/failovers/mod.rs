//! Failovers between a writer and its replicas: by themselves and by order, under load and with faults.

mod cache;
mod faults;
pub mod group;
mod orders;
mod under_load;
