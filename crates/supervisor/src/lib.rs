//! Starts and stops the computes of databases, and serves the API and the console.

pub mod http;
pub mod keys;
pub mod processes;
pub mod record;
pub mod volumes;
