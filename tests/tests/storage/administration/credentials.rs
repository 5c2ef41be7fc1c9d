//! Certificates and tokens are renewed safely, and warn before they expire.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;

use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::wait_for;

use crate::administration::tool::{PATIENCE, assert_fails, json, outcome, run};

const VOLUME: &str = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff";

fn files(cluster: &Cluster) -> BTreeMap<PathBuf, String> {
    let paths = fs::read_dir(cluster.layout.pki())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
        .collect()
}

#[test]
fn a_renewed_token_keeps_its_volume_and_role() {
    let cluster = Cluster::stopped("renewal", Plan::default());
    let first = json(
        &cluster,
        &format!("--volume {VOLUME} pki token --dir pki --name b --role reader --lasts 1d"),
    );
    let second = json(&cluster, "pki token --dir pki --name b");
    assert_eq!(second["volume"], VOLUME);
    assert_eq!(second["role"], "reader");
    assert!(second["expires"].as_str() > first["expires"].as_str());
    // A token expires at a whole second.
    assert!(second["expires"].to_string().contains(".0 +"), "{second}");
    assert_ne!(
        json(&cluster, "pki token --dir pki --name b --replace")["volume"],
        VOLUME
    );
}

/// Root renews the files, and the server's account must still be able to read them.
#[test]
fn renewed_files_keep_their_owner_and_mode() {
    let cluster = Cluster::stopped("owner", Plan::default());
    for (kind, file) in [("token", "compute.token"), ("compute", "compute.key")] {
        let path = cluster.layout.pki().join(file);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let access = || {
            path.metadata()
                .map(|file| (file.uid(), file.gid(), file.mode()))
                .unwrap()
        };
        let before = access();
        let mut renewal = Command::new(cluster.server.binaries.quorumctl());
        outcome(renewal.args(["pki", kind, "--dir"]).arg(cluster.layout.pki())).unwrap();
        assert_eq!(access(), before);
    }
}

#[test]
fn no_pki_command_destroys_a_file_or_issues_a_useless_one() {
    let cluster = Cluster::stopped("pki-refusals", Plan::default());
    let pki = cluster.layout.pki();
    fs::write(pki.join("archive.key"), "0".repeat(64)).unwrap();
    let before = files(&cluster);
    for (line, words) in [
        ("compute --name ca", "authority's own"),
        ("compute --name token --replace", "authority's own"),
        ("compute --name ./ca --replace", "invalid name"),
        ("compute --name node", "storage node's"),
        ("compute --name archive", "archive.key"),
        ("compute --days 0", "--days"),
        ("compute --days 4000000000", "--days"),
        ("node --name compute --host localhost", "compute's"),
        ("node --host localhost", "127.0.0.1"),
        ("node --name new", "--host"),
        ("node --name new --host 127.0.0.1:7101", "invalid host"),
        ("token --role reader", "--replace"),
        (&format!("token --volume {VOLUME}"), "--replace"),
        ("token --name new --role reader", "--volume"),
        ("token --lasts 0s", "--lasts"),
        ("token --lasts 30", "unit"),
        ("init", "already"),
    ] {
        assert_fails(&cluster, &format!("pki {line} --dir pki"), words);
        assert!(files(&cluster) == before, "{line} has changed a file");
    }
    run(&cluster, "pki init --dir other").unwrap();
    for (key, kind) in [("ca.key", "compute"), ("token.key", "token")] {
        fs::copy(cluster.layout.root.join("other").join(key), pki.join(key)).unwrap();
        assert_fails(&cluster, &format!("pki {kind} --dir pki"), "does not belong");
    }
}

#[test]
fn files_with_a_byte_order_mark_and_crlf_work_like_clean_ones() {
    let mut cluster = Cluster::stopped("windows-files", Plan::default());
    for (path, text) in files(&cluster) {
        fs::write(path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }
    (0..6).for_each(|node| cluster.start_node(node));
    run(&cluster, "volume create").unwrap();
    for kind in ["token", "compute", "node"] {
        run(&cluster, &format!("pki {kind} --dir pki")).unwrap();
    }
    run(&cluster, "volume show").unwrap();
}

fn days_left(port: u16, credential: &str) -> Option<i64> {
    let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port)).ok()?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut text).unwrap();
    let name = format!("pg_quorum_{credential}_expiry_timestamp_seconds{{");
    let line = text.lines().find(|line| line.starts_with(&name))?;
    let expiry: i64 = line.rsplit(' ').next()?.parse().unwrap();
    Some((expiry - archive::Timestamp::now().0 / 1_000_000 + 43_200) / 86_400)
}

#[test]
fn credentials_warn_before_they_expire_until_they_are_renewed() {
    let mut cluster = Cluster::stopped("expiry", Plan::default());
    for line in [
        "token --lasts 3d",
        "compute --days 5",
        "node --days 7 --host 127.0.0.1 --host localhost",
    ] {
        run(&cluster, &format!("pki {line} --dir pki")).unwrap();
    }
    let port = free_ports(1);
    cluster.start_node_with(0, &vec![format!("--metrics=127.0.0.1:{port}")]);
    (1..6).for_each(|node| cluster.start_node(node));
    let own = ["compute.token expires in 3 days", "compute.pem expires in 5 days"];
    let status = run(&cluster, "node status").unwrap();
    assert!(own.iter().all(|words| status.contains(words)), "{status}");

    cluster.make_cluster();
    cluster.start_server();
    wait_for("the server warns", PATIENCE, || {
        own.iter().all(|words| cluster.server_log().contains(words))
    });
    let has_all = |text: &str| {
        [3, 5, 7]
            .iter()
            .all(|days| text.contains(&format!("expires in {days} days")))
    };
    wait_for("the node warns", PATIENCE, || {
        has_all(&fs::read_to_string(cluster.nodes[0].log()).unwrap())
    });
    let health = &json(&cluster, "node status")[0]["health"];
    assert_eq!(health["release"], env!("CARGO_PKG_VERSION"));
    assert!(health["servers"][0]["token_expires_at"].is_number(), "{health}");
    assert!(
        run(&cluster, "node status")
            .unwrap_or_else(|text| text)
            .contains("node az3-2 expires in 7 days")
    );
    let days =
        || ["server_token", "server_certificate", "certificate", "authority"].map(|it| days_left(port, it));
    assert_eq!(days(), [3, 5, 7, 3650].map(Some));

    for kind in ["token", "compute", "node"] {
        run(&cluster, &format!("pki {kind} --dir pki")).unwrap();
    }
    wait_for("the node reports the new dates", PATIENCE, || {
        days() == [365, 825, 825, 3650].map(Some)
    });
    wait_for("the warnings end", PATIENCE, || {
        run(&cluster, "node status").is_ok_and(|text| !text.contains("expires"))
    });
}
