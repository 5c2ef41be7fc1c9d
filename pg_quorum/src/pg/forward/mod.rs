//! The calls that write forwarding makes into PostgreSQL and libpq.

pub mod backend;
pub mod commands;
pub mod cursors;
pub mod errors;
pub mod libpq;
pub mod needs;
pub mod plans;
pub mod prepared;
pub mod remote_report;
pub mod settings;
pub mod values;
