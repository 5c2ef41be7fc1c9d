//! A release's fixture as a stopped cluster.

use std::fs::{self, File};
use std::path::Path;

use deployment::{Release, run};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::sample::{self, EXPECTED, FIXTURE, Sample, TABLESPACE};

pub fn unpack(release: Release) -> (Cluster, Sample) {
    let cluster = Cluster::stopped(
        "fixture",
        Plan {
            plain: true,
            ..sample::plan()
        },
    );
    let mut tar = cluster.server.account.command("tar");
    tar.args(["--extract", "--xz", "--preserve-permissions"])
        .current_dir(&cluster.layout.root)
        .stdin(File::open(release.fixtures().join(FIXTURE)).unwrap());
    run(&mut tar).unwrap();
    let sample: Sample =
        serde_json::from_slice(&fs::read(release.fixtures().join(EXPECTED)).unwrap()).unwrap();
    cluster
        .server
        .configure(&cluster.settings(cluster.server.port))
        .unwrap();
    adapt_to_this_machine(&cluster, release, &sample.volume);
    (cluster, sample)
}

/// Replaces the boot ID and the inodes by which a data directory would notice that it is a copy.
fn adapt_to_this_machine(cluster: &Cluster, release: Release, volume: &str) {
    let pgdata = &cluster.server.pgdata;
    if release == Release::FIRST {
        let path = pgdata.join("pg_quorum/whole_since_boot");
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        let note = fs::read_to_string(&path).unwrap();
        return fs::write(path, boot + note.split_once('\n').unwrap().1).unwrap();
    }
    adapt_identity(pgdata);
    let location = pgdata.join(TABLESPACE);
    let files = pgdata::identity_of(&location.join("PG_15_202209061")).unwrap();
    fs::write(location.join(format!(".pg_quorum-{volume}")), files).unwrap();
}

/// Makes an unpacked data directory count as the original.
pub fn adapt_identity(pgdata: &Path) {
    let path = pgdata.join("pg_quorum/compute.json");
    let mut identity: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    identity["directory"] = pgdata::identity_of(pgdata).unwrap().into();
    fs::write(path, identity.to_string()).unwrap();
}
