//! The databases that have clients, and their servers. Any other database costs only its route, and the nodes are not asked about it,
//! so that they can close its segments.

mod balance;
mod database;
mod lookup;
mod registry;
mod view;
mod wake;

pub use database::{Database, Visit};
pub use registry::Databases;
pub use view::{Server, View};
