//! An extension's own regression tests, as `make installcheck` runs them.

use std::path::PathBuf;
use std::process::Command;

use deployment::{PostgresSource, Server, capture, extension_source};

/// Ends tests that wait for something that only their own set-up has.
const TIMEOUT: &str = "15m";

/// Returns the extension's source, if it is there.
fn source(server: &Server, extension: &str) -> Option<PathBuf> {
    let postgres = PostgresSource::prepared(&server.binaries).expect("the server's source package");
    let places = [
        postgres.tree().join("contrib").join(extension),
        extension_source(extension),
    ];
    places.into_iter().find(|place| place.is_dir())
}

/// Returns for each script whether it has passed, or `None` without a source. The output stays beside the server's directory.
pub fn run(server: &Server, extension: &str) -> Option<Vec<bool>> {
    let copy = server.pgdata.with_extension(extension);
    capture(
        Command::new("cp")
            .arg("-a")
            .arg(source(server, extension)?)
            .arg(&copy),
    )
    .expect("copy the source");
    let mut own = deployment::as_root("chown").expect("the right to change owners");
    capture(own.args(["-R", &server.account.name]).arg(&copy)).expect("chown");
    let mut make = server.account.command("timeout");
    make.current_dir(&copy)
        .args([TIMEOUT, "make", "--keep-going", "installcheck"])
        // TAP tests start stock servers of their own.
        .args(["USE_PGXS=1", "TAP_TESTS=", "with_llvm=no"])
        .arg(format!(
            "PG_CONFIG={}",
            server.binaries.postgres("pg_config").display()
        ))
        .envs([("PGHOST", "127.0.0.1"), ("PGUSER", "postgres")])
        .env("PGPORT", server.port.to_string());
    let output = make.output().expect("run make");
    // "test NAME ... ok 12 ms" or "... FAILED 12 ms"; since 16, "ok 1 - NAME 12 ms" or "not ok …".
    let has_passed = |line: &str| line.starts_with("ok ") || line.contains("... ok ");
    let output = String::from_utf8_lossy(&output.stdout);
    Some(
        output
            .lines()
            .filter(|line| line.ends_with(" ms"))
            .map(has_passed)
            .collect(),
    )
}
