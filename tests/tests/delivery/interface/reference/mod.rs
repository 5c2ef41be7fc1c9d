//! The generated pages of `docs/reference`. They are the same for every major version of PostgreSQL.

mod catalogs;
mod commands;
mod metrics;
mod page;
mod schemas;

pub use catalogs::{settings, sql};
pub use commands::commands;
pub use metrics::metrics;
pub use page::Page;
pub use schemas::{api, chart, resource};
