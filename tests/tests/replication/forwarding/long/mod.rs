//! The tests that run only when the suite is named.

mod applications;
mod cases;
mod commits;
mod defaults;
mod isolation;
mod login;
mod refusals;
mod router;
mod sessions;
mod transcripts;
mod traps;
mod wire;

/// Returns the content of a file in this directory.
fn read_file(name: &str) -> String {
    let path = deployment::workspace_root()
        .join("tests/tests/replication/forwarding/long")
        .join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}
