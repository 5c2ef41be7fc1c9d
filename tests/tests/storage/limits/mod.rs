//! A volume's quota, and a node's limits on disk space and memory.

mod busy_volume;
mod long;
mod options;
mod quota;
mod support;
