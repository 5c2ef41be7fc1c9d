//! Small libraries in C (`c/`), built for a test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::capture;

use crate::cluster::Cluster;
use crate::{sql, wait_for};

/// Builds `c/NAME.c`, and returns the library's path. The source has that path as `LIBRARY`.
///
/// # Panics
/// If there is no compiler, or if the server's headers are missing.
pub fn build(cluster: &Cluster, name: &str) -> PathBuf {
    build_as(cluster, name, name)
}

/// Like [`build`], with another name for the library.
///
/// # Panics
/// As for [`build`].
pub fn build_as(cluster: &Cluster, name: &str, library: &str) -> PathBuf {
    let headers = cluster.server.binaries.pg_config("--includedir-server");
    let library = cluster.layout.bin().join(format!("{library}.so"));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("c/{name}.c"));
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-O1", "-I"])
        .arg(headers.expect("the server's headers"))
        .arg(format!("-DLIBRARY=\"{}\"", library.display()))
        .arg("-o")
        .arg(&library)
        .arg(source);
    capture(&mut compiler).expect("compile the library");
    library
}

/// Builds a library and creates its functions. Each is given as it appears in CREATE FUNCTION before LANGUAGE.
///
/// # Panics
/// As for [`build`].
pub fn install(cluster: &Cluster, name: &str, functions: &[&str]) {
    let library = build(cluster, name);
    for function in functions {
        let definition = format!("CREATE FUNCTION {function} LANGUAGE c AS '{}'", library.display());
        sql::execute(&mut cluster.connect(), &definition);
    }
}

/// Starts a server that has crashed with `c/held_syncfs.c`, and waits until its check for lost writes is held. Returns the library's path.
///
/// # Panics
/// As for [`build`], or if the server does not get that far.
pub fn start_with_held_syncfs(cluster: &Cluster) -> PathBuf {
    let library = start_with_preloaded(cluster, "held_syncfs");
    wait_for("the check has begun", Duration::from_secs(60), || {
        cluster.server.pgdata.join("in_syncfs").exists()
    });
    library
}

/// Starts the server with `c/NAME.c` in `LD_PRELOAD`. Returns the library's path.
///
/// # Panics
/// As for [`build`], or if the server does not start.
pub fn start_with_preloaded(cluster: &Cluster, name: &str) -> PathBuf {
    let (server, library) = (&cluster.server, build(cluster, name));
    let mut start = server.account.command(server.binaries.postgres("pg_ctl"));
    start
        .env("LD_PRELOAD", &library)
        .args(["start", "--wait", "--pgdata"]);
    capture(start.arg(&server.pgdata).arg("--log").arg(&server.log)).expect("pg_ctl start");
    library
}
