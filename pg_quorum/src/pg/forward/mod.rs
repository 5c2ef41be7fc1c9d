//! The calls that write forwarding makes into PostgreSQL and libpq.

pub mod backend;
pub mod commands;
pub mod libpq;
pub mod needs;
pub mod plans;
pub mod remote_report;
pub mod settings;
pub mod values;
