//! The client for real stores: slow links, refusals, and settings as people write them. No test here needs nodes.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use archive::{Archive, DurableWal, Identity, Location, Timestamp, VolumeArchive};
use deployment::Binaries;
use pg_quorum_tests::wait_for;
use storage_service::node::{ArchiveOptions, NodeConfig};
use tempfile::{NamedTempFile, TempDir};
use types::{Base, ClusterFacts, Lsn, PgMajor, VolumeId};
use uuid::Uuid;

use crate::archive::archived::PATIENCE;
use crate::archive::mock_s3::MockS3;

const SEGMENT_BYTES: usize = 32 << 20;
const SEGMENT: Range<Lsn> = Lsn(SEGMENT_BYTES as u64)..Lsn(2 * SEGMENT_BYTES as u64);
const FILE: &str = "000000010000000000000001";
const IDENTITY: Identity = Identity {
    volume: VolumeId(Uuid::from_u128(1)),
    name: None,
    base: Base {
        id: Uuid::from_u128(2),
        lsn: SEGMENT.start,
    },
    facts: ClusterFacts {
        system_identifier: 7,
        timeline: 1,
        wal_segment_bytes: SEGMENT_BYTES as u32,
        data_checksums: false,
        pg_control_version: 1300,
        catalog_version: 202_209_061,
        pg_major: PgMajor::V15,
    },
};

/// A WAL segment that is compressed to about this size.
struct Noise(usize);

impl DurableWal for Noise {
    fn range(&self) -> Range<Lsn> {
        SEGMENT
    }

    fn read(&self, _: Range<Lsn>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; SEGMENT_BYTES];
        io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut bytes[..self.0])?;
        Ok(bytes)
    }
}

fn write_credentials(s3: &MockS3, path: &Path, key: &str) {
    let text = format!(
        "AWS_ENDPOINT=http://{}\nAWS_ALLOW_HTTP=true\nAWS_TIMEOUT=2s\nAWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY=s\n",
        s3.address
    );
    fs::write(path, text).unwrap();
}

async fn connect() -> (MockS3, NamedTempFile, VolumeArchive) {
    let (s3, file) = (MockS3::start(), NamedTempFile::new().unwrap());
    write_credentials(&s3, file.path(), "first");
    let archive = Archive::at(&"s3://backups/a".parse().unwrap(), Some(file.path()), None).unwrap();
    (s3, file, archive.claim(&IDENTITY).await.unwrap())
}

fn quorumctl(s3: &MockS3, arguments: &str) -> Command {
    let mut command = Command::new(Binaries::locate().quorumctl());
    command
        .args(arguments.split(' '))
        .env_clear()
        .env("AWS_ENDPOINT", format!("http://{}", s3.address))
        .envs([
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "env"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ]);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_transfers_outlast_the_timeout_and_a_stalled_read_is_repeated() {
    let (s3, _file, archive) = connect().await;
    s3.state.lock().pause = Duration::from_millis(5);
    assert!(
        archive
            .upload_wal(&Noise(SEGMENT_BYTES), SEGMENT)
            .await
            .unwrap()
            .is_new
    );
    s3.state.lock().swallows = Some("GET");
    assert_eq!(
        archive.wal_file(FILE).await.unwrap().unwrap().len(),
        SEGMENT_BYTES
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_whose_answer_was_lost_is_not_sent_again() {
    let (s3, _file, archive) = connect().await;
    s3.state.lock().swallows = Some("PUT");
    archive.upload_wal(&Noise(500_000), SEGMENT).await.unwrap_err();
    assert!(!archive.upload_wal(&Noise(500_000), SEGMENT).await.unwrap().is_new);
    assert!(s3.state.lock().received_bytes < 1_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_upload_ends() {
    let (s3, _file, archive) = connect().await;
    s3.state.lock().pause = Duration::from_millis(10);
    let upload = tokio::spawn(async move { archive.upload_wal(&Noise(SEGMENT_BYTES), SEGMENT).await });
    wait_for("the upload", PATIENCE, || {
        s3.state.lock().received_bytes > 100_000
    });
    upload.abort();
    wait_for("its end", PATIENCE, || s3.state.lock().connections == 0);
    assert!(s3.state.lock().received_bytes < SEGMENT_BYTES);
}

#[tokio::test]
async fn a_refusal_names_the_operation_and_the_reason() {
    let (s3, _file, archive) = connect().await;
    s3.state.lock().forbids_writes = true;
    let message = archive.note_verified().await.unwrap_err().to_string();
    for words in ["writing", "AccessDenied", "no policy allows"] {
        assert!(message.contains(words), "{message}");
    }
}

#[tokio::test]
async fn renewed_credentials_are_used_and_invalid_ones_are_not() {
    let (s3, file, archive) = connect().await;
    for key in ["second", "third\nnonsense"] {
        write_credentials(&s3, file.path(), key);
        archive.note_verified().await.unwrap();
        let head = s3.state.lock().heads.pop().unwrap();
        assert!(head.contains("Credential=second/"), "{head}");
    }
}

#[test]
fn credentials_work_as_people_write_them_or_are_refused_with_a_reason() {
    let (s3, file) = (MockS3::start(), NamedTempFile::new().unwrap());
    let status = |text: &str| {
        fs::write(&file, text.replace("HOST", &s3.address.to_string())).unwrap();
        let mut command = quorumctl(&s3, "archive status --from s3://backups/a --archive-credentials");
        let output = command
            .arg(file.path())
            .env("AWS_SESSION_TOKEN", "t\n")
            .output()
            .unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    for (text, key) in [
        ("AWS_ENDPOINT=HOST", "env"),
        ("AWS_ENDPOINT=\"http://HOST\"", "env"),
        ("AWS_ENDPOINT=http://HOST # local", "env"),
        ("\u{feff}export AWS_ACCESS_KEY_ID='k' # ours\r\n", "k"),
        (
            "[default]\n; ours\naws_access_key_id = k\n[other]\naws_access_key_id = x",
            "k",
        ),
        ("AWS_ACCESS_KEY_ID=a#b;c\\n'=", "a#b;c\\n'="),
    ] {
        let said = status(text);
        assert!(said.contains("has no volume"), "{text}: {said}");
        let head = s3.state.lock().heads.pop().unwrap();
        assert!(head.contains(&format!("Credential={key}/")), "{text}: {head}");
    }
    for (text, words) in [
        ("AWS_ENDPOINT=http://HOST/a b", "AWS_ENDPOINT"),
        ("AWS_ENDPOINT=ftp://HOST", "AWS_ENDPOINT"),
        ("AWS_REGION=eu west", "AWS_REGION"),
        ("AWS_ACCESS_KEY_ID=a\u{1}b", "AWS_ACCESS_KEY_ID"),
        ("\nnonsense", "line 2"),
    ] {
        let said = status(text);
        assert!(
            said.contains(words) && !said.contains("panicked"),
            "{text}: {said}"
        );
    }
}

#[test]
fn a_mistyped_url_is_not_a_folder() {
    for text in [
        "s3:/bucket",
        "s3:bucket",
        "S3:/bucket",
        "gs//bucket",
        "az:/container",
    ] {
        assert!(text.parse::<Location>().is_err(), "{text}");
    }
    assert!(matches!("./s3:/bucket".parse(), Ok(Location::Folder(_))));
}

async fn in_folder() -> (TempDir, VolumeArchive) {
    let folder = TempDir::new().unwrap();
    let archive = Archive::at(&Location::Folder(folder.path().to_owned()), None, None).unwrap();
    (folder, archive.claim(&IDENTITY).await.unwrap())
}

#[tokio::test]
async fn old_remains_of_uploads_to_a_folder_are_removed() {
    let (folder, archive) = in_folder().await;
    let wal = folder.path().join(format!("{}/wal", IDENTITY.volume));
    fs::create_dir(&wal).unwrap();
    for name in ["old#1", "old#note", "whole"] {
        fs::File::create(wal.join(name))
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
    }
    fs::write(wal.join("new#1"), "").unwrap();
    archive.expire(Duration::MAX, Timestamp::now()).await.unwrap();
    assert_eq!(
        crate::archive::archived::entries(&wal),
        ["new#1", "old#note", "whole"].map(|name| wal.join(name))
    );
}

#[tokio::test]
async fn wal_fetch_can_tell_a_failure_from_the_end_of_the_archive() {
    let ((folder, _), s3) = (in_folder().await, MockS3::start());
    let folder = folder.path().display();
    for (flags, status) in [
        ("/away", 1),
        (" --abort-on-error", 1),
        ("/away --abort-on-error", 200),
        ("/away --abort-on-error --volume shop", 200),
    ] {
        let output = quorumctl(
            &s3,
            &format!("wal fetch {FILE} {folder}/file --from {folder}{flags}"),
        )
        .output();
        assert_eq!(output.unwrap().status.code(), Some(status), "{flags}");
    }
}

#[test]
fn periods_have_units_and_bare_numbers_keep_their_meaning() {
    let periods = |entries: &str| {
        let file = serde_json::from_str(&format!(r#"{{"archive": "/backups", {entries}}}"#)).ok()?;
        let mut nodes = [NodeConfig::new("a", "a", String::new(), "/data".into())];
        ArchiveOptions::default().apply(&file, &mut nodes).ok()?;
        let settings = nodes[0].archive.take()?;
        Some([settings.retention, settings.delay, settings.snapshot_period].map(|period| period.as_secs()))
    };
    for entries in [
        r#""archive_days": 2, "archive_delay": 60, "archive_snapshot_seconds": 3600"#,
        r#""archive_days": "48h", "archive_delay": "1min", "archive_snapshot_seconds": "1h""#,
    ] {
        assert_eq!(periods(entries), Some([172_800, 60, 3600]));
    }
    for entry in [
        r#""archive_days": "7h""#,
        r#""archive_days": 36"#,
        r#""archive_delay": "30ms""#,
    ] {
        assert_eq!(periods(entry), None, "{entry}");
    }
}
