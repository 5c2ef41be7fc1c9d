//! The supervisor's list of databases, with the keys to reach them.

mod follow;
mod store;
mod table;

pub use follow::Routes;
pub use table::{Destination, Request, Route, Table};
