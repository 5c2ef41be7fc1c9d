//! Volumes with shares: six copies of the log, and three of each page.

mod capacity;
mod clones;
mod disasters;
mod healing;
mod quick;
mod replicas;
mod servers;
mod splits;
mod support;
