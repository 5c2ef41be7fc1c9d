//! Metrics for Prometheus.
//!
//! * [`latency`]: histograms of durations, recorded by the operations themselves
//! * `collect`: one reading of every node for each scrape, and the metrics' names
//! * [`endpoint`]: the HTTP endpoint

mod archive;
mod collect;
pub mod endpoint;
mod health;
pub mod latency;
mod readiness;
mod regions;

pub use collect::ObservedNode;
pub use endpoint::Endpoint;
pub use health::log_warnings;
pub use latency::Latency;
