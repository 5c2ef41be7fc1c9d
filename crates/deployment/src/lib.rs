//! Runs storage nodes, PostgreSQL servers, a supervisor and gateways as processes on this machine.
//!
//! `cargo xtask up` uses it to build a deployment for a person, and the whole-system tests to build theirs. It knows
//! directories, command lines, pid files and settings, but nothing of the protocol between the processes.
//!
//! ```text
//!   DIR/bin/quorumd, quorumctl, …       copies that the servers' account can reach
//!   DIR/nodes/az1-1/ … az3-2/           quorumd.pid, quorumd.log, data/
//!   DIR/compute/primary/                PGDATA
//!   DIR/compute/primary.log             the server's log
//!   DIR/pki/                            authority and certificates
//!   DIR/run/                            Unix sockets
//!   DIR/supervisor/, gateway/           data directories, each beside its .pid and .log
//! ```

mod account;
mod binaries;
mod certificates;
mod command;
mod daemon;
mod fetched_programs;
mod installation;
mod layout;
mod node;
mod packages;
mod postgres_source;
mod process;
mod release;
mod root;
mod seaweedfs;
mod server;
mod settings;
mod supervisor;

pub use account::{Account, FIRST_DATABASE_USER};
pub use binaries::{
    Binaries, DIST_VARIABLE, cargo_profile, is_profile_guided, target_directory, workspace_root,
};
pub use certificates::Certificates;
pub use command::{capture, run};
pub use daemon::Daemon;
#[doc(hidden)]
pub use fetched_programs::pgbouncer;
pub use fetched_programs::promtool;
pub use installation::{
    CACHE_DIRECTORY, debian_release, distribution_major, installation_root, is_debian, is_in_debian,
    offered_major,
};
pub use layout::{DeploymentLayout, NODE_NAMES};
pub use node::{NodeFlags, NodeProcess, six_nodes, start_embedded, tail};
pub use packages::{
    RELEASE_TEST_DISKS, bare_root_archive, package_directory, systemd_root_archive, test_package_directory,
};
pub use postgres_source::{PostgresSource, extension_source, pg_isolation_regress, pg_regress};
pub use process::{
    all_processes, descendants, is_alive, is_alive_as, kill, wait_until_gone, wait_until_reaped,
};
pub use release::Release;
pub use root::as_root;
pub use rustix::process::Signal;
pub use seaweedfs::{SEAWEEDFS_VERSION, seaweedfs, seaweedfs_directory};
pub use server::{Server, ShutdownMode, StartFailed, uri_of_all};
pub use settings::Settings;
pub use supervisor::Supervisor;
