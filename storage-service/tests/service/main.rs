//! Tests of whole nodes and of their parts over real files. They are one program, because linking one for each file takes
//! minutes.

mod authority;
mod cuts;
mod derived_damage;
mod derived_image;
mod derived_parallel;
mod derived_read_points;
mod derived_reads;
mod derived_refused;
mod derived_relations;
mod derived_support;
mod derived_unchanged;
mod failovers;
mod hot_log;
mod large_record;
mod log_output;
mod log_support;
mod metrics;
mod moved_nodes;
mod node_tls;
mod segment_disk;
mod six_nodes;
mod store_conformance;
mod store_snapshots;
mod tokens;
