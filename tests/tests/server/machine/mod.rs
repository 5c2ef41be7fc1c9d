//! Failures of the machine itself: file systems that fill up, freeze, fail and come back, under the server and under
//! the nodes, and stops in the middle of that.
//!
//! Each disk is an ext4 image on a loop device (`pg_quorum_tests::disk`), so these tests need root.
//! `PG_QUORUM_TEST_SEED` repeats the decisions of the random tests (not the operating system's).

mod campaign;
mod disks;
mod failing_tasks;
mod frozen_nodes;
mod full_node_disks;
mod full_replica_disk;
mod full_server_disk;
mod lost_writes;
mod new_disk;
mod node_disks;
mod orphans;
mod paused_replica;
mod stops;
mod writeback;
