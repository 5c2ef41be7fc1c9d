//! The parent of a supervised PostgreSQL server.

pub mod messages;
