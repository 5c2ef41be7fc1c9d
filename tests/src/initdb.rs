//! New data directories. `initdb` takes a quarter of the CPU time of a short test, so the tests of a run share its result.

use std::cell::Cell;
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

use deployment::{Server, run};

/// The files of a new cluster are not synced, which takes seconds. A test whose disk fails syncs it first.
const NO_SYNC: &str = "--no-sync";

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
    let is_first = !HAS_MADE_ONE.replace(true);
    let Some(template) = template_path(server, options).filter(|_| is_first) else {
        return run_initdb();
    };
    let lock = File::create(template.with_extension("lock")).expect("create the template's lock");
    lock.lock().expect("lock the template");
    if template.exists() {
        drop(lock);
        return unpack(server, &template);
    }
    run_initdb();
    pack(server, &template);
}

/// Returns `None` outside of `cargo xtask test`, which provides the directory.
fn template_path(server: &Server, options: &[&str]) -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("PG_QUORUM_TEST_TEMPLATES")?);
    let key = BuildHasherDefault::<DefaultHasher>::new().hash_one((&server.binaries.postgres, options));
    Some(directory.join(format!("{key:016x}.tar")))
}

fn pack(server: &Server, template: &Path) {
    let draft = template.with_extension("new");
    let mut tar = server.account.command("tar");
    tar.args(["--create", "--file=-", "."])
        .current_dir(&server.pgdata);
    run(tar.stdout(File::create(&draft).expect("create the template"))).expect("pack the template");
    fs::rename(draft, template).expect("rename the template");
}

fn unpack(server: &Server, template: &Path) {
    server.account.create_dir(&server.pgdata).expect("make PGDATA");
    let mut tar = server.account.command("tar");
    tar.args(["--extract", "--preserve-permissions", "--file=-"])
        .current_dir(&server.pgdata);
    run(tar.stdin(File::open(template).expect("open the template"))).expect("unpack the template");
}
