//! New data directories. `initdb` takes a quarter of the processor time of a short test, so a suite reuses its result.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;

use deployment::Server;
use parking_lot::Mutex;
use types::PgMajor;

/// The files of a new cluster are not synced, which takes seconds. A test whose disk fails syncs it first.
const NO_SYNC: &str = "--no-sync";

/// Archives of new data directories, by version and options.
static TEMPLATES: Mutex<BTreeMap<(PgMajor, String), Vec<u8>>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// Whether this test has made a data directory. Further ones need system identifiers of their own.
    static HAS_MADE_ONE: Cell<bool> = const { Cell::new(false) };
}

/// Creates the server's data directory as `initdb` does with these options.
///
/// # Panics
/// If `initdb` or `tar` fails.
pub fn initdb(server: &Server, options: &[&str]) {
    let run_initdb = || server.initdb(&[options, &[NO_SYNC]].concat()).expect("initdb");
    if HAS_MADE_ONE.replace(true) {
        return run_initdb();
    }
    let (key, mut templates) = ((server.binaries.major, options.join(" ")), TEMPLATES.lock());
    if let Some(template) = templates.get(&key) {
        return unpack(server, template);
    }
    run_initdb();
    templates.insert(key, pack(server));
}

fn pack(server: &Server) -> Vec<u8> {
    let mut tar = server.account.command("tar");
    tar.args(["--create", "--file=-", "."])
        .current_dir(&server.pgdata);
    let output = tar.stderr(Stdio::inherit()).output().expect("run tar");
    assert!(output.status.success(), "tar has failed");
    output.stdout
}

fn unpack(server: &Server, template: &[u8]) {
    server.account.create_dir(&server.pgdata).expect("make PGDATA");
    let mut tar = server.account.command("tar");
    tar.args(["--extract", "--preserve-permissions", "--file=-"])
        .current_dir(&server.pgdata);
    let mut tar = tar.stdin(Stdio::piped()).spawn().expect("run tar");
    let written = tar.stdin.take().expect("a pipe").write_all(template);
    assert!(tar.wait().expect("wait for tar").success(), "tar has failed");
    written.expect("write to tar");
}
