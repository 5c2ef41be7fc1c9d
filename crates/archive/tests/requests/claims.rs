//! Single claims about targets, clocks, keys and damage.

use std::fmt::Debug;
use std::fs;
use std::time::UNIX_EPOCH;

use archive::{ArchiveError, ArchiveKey, DurableWal, Identity, Location, Result, Target, Timestamp};
use futures::FutureExt;
use futures::executor::block_on;
use tempfile::TempDir;
use types::{ClusterFacts, Lsn};

use crate::world::{BEGIN, FACTS, IDENTITY, SEGMENT_BYTES, WEEK, World, day};

#[track_caller]
fn assert_fails<T: Debug>(outcome: Result<T>, words: &str) {
    let message = outcome.unwrap_err().to_string();
    assert!(message.contains(words), "{message}");
}

#[test]
fn a_reused_file_number_is_uploaded_again() {
    let mut world = World::new(None);
    let path = world.disk.path().join("57");
    // The file system may use the inode again, too.
    for (number, content) in [(0, "before a restart"), (1, "after a restart.")] {
        fs::write(&path, content).unwrap();
        fs::File::open(&path)
            .unwrap()
            .set_modified(UNIX_EPOCH + WEEK * number)
            .unwrap();
        let end = world.commit(0);
        let snapshot = world.snapshot(1, &["56", "57"]);
        world.archive_snapshot(snapshot);
        assert_eq!(world.try_restore(Target::End).unwrap().snapshot.applied, end);
    }
    assert_eq!(
        world.names("/files/").len(),
        3,
        "only the unchanged file is shared"
    );
}

#[test]
fn a_wrong_clock_deletes_nothing() {
    let mut world = World::after_three_weeks(None);
    let before = world.objects();
    for node in [19, 21, 385] {
        assert_fails(block_on(world.open().expire(WEEK, day(node))), "minutes apart");
        assert!(world.objects() == before);
    }
    // A folder has the node's clock. Only the server knows that no year has passed.
    world.now = day(385);
    world.commit(20);
    let snapshot = world.snapshot(2, &["old"]);
    world.archive_snapshot(snapshot);
    block_on(world.open().expire(5 * WEEK, world.now)).unwrap();
    world.try_restore(Target::Time(day(0))).unwrap();
}

#[test]
fn the_retention_keeps_the_last_whole_snapshot_before_its_beginning() {
    let world = World::after_three_weeks(None);
    let before = world.objects();
    block_on(world.open().expire(WEEK, world.now)).unwrap();
    world.try_restore(Target::Time(day(5))).unwrap();
    assert_fails(
        world.plan(Target::Time(day(4))),
        "the earliest possible one is 2000-01-06 00:00:00",
    );

    world.set_objects(&before);
    world
        .content
        .lock()
        .unwrap()
        .retain(|_, (content, _)| !content.starts_with(b"secret pages of day5"));
    block_on(world.open().expire(WEEK, world.now)).unwrap();
    world.try_restore(Target::Time(day(13))).unwrap();
}

#[test]
fn restore_stops_before_the_first_later_commit() {
    let mut world = World::new(None);
    world.pass_day(0, 1);
    let first = world.commit(2);
    let filler = world.fill(100);
    // The server's clock goes back.
    let [_, earlier, last] = [5, 3, 7].map(|day| world.commit(day));
    world.archive_wal();
    let times = [(2, first), (4, first), (5, earlier), (7, last)]
        .map(|(number, end)| (Target::Time(day(number)), end));
    for (target, end) in times
        .into_iter()
        .chain([(Target::Lsn(filler + 9), filler), (Target::End, last)])
    {
        assert_eq!(world.try_restore(target).unwrap().end, end, "{target:?}");
    }
    for target in [Target::Time(day(8)), Target::Lsn(last + 8), Target::Lsn(Lsn::MAX)] {
        assert_fails(world.plan(target), "has no transaction after 2000-01-08");
    }
    for target in [
        Target::Time(day(-1)),
        Target::Lsn(BEGIN),
        Target::Lsn(Lsn::INVALID),
    ] {
        assert_fails(world.plan(target), "before the first snapshot");
    }
}

#[test]
fn a_restore_with_a_gap_says_so_before_it_begins() {
    let mut world = World::new(None);
    world.pass_day(0, 1);
    let start = world.commit(2);
    world.archive_wal();
    world.kept_from = world.fill(SEGMENT_BYTES);
    let end = world.commit(4);
    world.archive_wal();
    for target in [Target::End, Target::Lsn(end), Target::Time(day(3))] {
        let (client, archive) = world.connect(None);
        let outcome = block_on(world.restore(&archive, target, world.disk.path()));
        assert!(matches!(outcome, Err(ArchiveError::Gap(gap)) if gap == (start..world.kept_from)));
        assert!(
            client
                .requests
                .lock()
                .unwrap()
                .iter()
                .all(|(request, _)| !request.contains("/files/"))
        );
    }
    let check = |lsn| block_on(world.open().check_wal_file(&FACTS.wal_file_name(lsn)));
    assert_fails(check(start), "has a gap");
    check(end + SEGMENT_BYTES as u64).unwrap();
    world.plan(Target::Time(day(1))).unwrap();
    world.pass_day(5, 1);
    world.try_restore(Target::End).unwrap();
}

#[test]
fn any_object_that_is_lost_or_rots_is_reported_and_never_restored() {
    for key in [None, Some(ArchiveKey::new(&[1; 32]))] {
        let world = World::after_three_weeks(key);
        block_on(world.open().expire(5 * WEEK, world.now)).unwrap();
        let good = world.objects();
        for (name, (content, written)) in good.iter().filter(|(name, _)| !name.ends_with(".open")) {
            let mut flipped = content.to_vec();
            flipped[content.len() / 2] ^= 4;
            let other = good
                .iter()
                .filter(|(other, _)| *other != name)
                .min_by_key(|(_, (other, _))| other.len().abs_diff(content.len()));
            let mut faults = vec![
                Some(flipped.into()),
                Some(content.slice(..content.len() - 1)),
                Some(content.slice(..0)),
                Some(other.unwrap().1.0.clone()),
            ];
            // A snapshot without its manifest looks like an upload in progress.
            faults.extend((!name.contains("/snapshots/")).then_some(None));
            for fault in faults {
                let mut bad = good.clone();
                bad.remove(name);
                bad.extend(fault.map(|content| (name.clone(), (content, *written))));
                world.set_objects(&bad);
                let found = block_on(async {
                    world
                        .connect(None)
                        .1
                        .open(IDENTITY.volume)
                        .await?
                        .verify(&|_, _| {})
                        .await
                });
                assert!(!found.is_ok_and(|found| found.problems.is_empty()), "{name}");
                if let Ok(plan) = world.try_restore(Target::End) {
                    assert_eq!(plan.end, world.range().end, "{name}");
                }
                assert!(world.objects() == bad);
            }
        }
    }
}

#[test]
fn an_archive_is_used_only_with_its_key_and_by_its_volume() {
    let mut world = World::after_three_weeks(Some(ArchiveKey::new(&[1; 32])));
    let before = world.objects();
    assert!(
        before
            .values()
            .all(|(content, _)| !String::from_utf8_lossy(content).contains("secret"))
    );
    world.try_restore(Target::End).unwrap();
    let other = Identity {
        facts: ClusterFacts {
            system_identifier: 8,
            ..FACTS
        },
        ..IDENTITY
    };
    assert_fails(
        block_on(world.connect(None).1.claim(&other)),
        "belongs to another volume",
    );
    for key in [None, Some(ArchiveKey::new(&[2; 32]))] {
        world.key = key;
        assert_fails(world.try_restore(Target::End), "is encrypted with the key");
        assert_fails(
            block_on(world.connect(None).1.claim(&IDENTITY)),
            "is encrypted with the key",
        );
    }
    assert!(world.objects() == before);
    world.set_objects(&World::after_three_weeks(None).objects());
    assert_fails(world.try_restore(Target::End), "is not encrypted");
}

#[test]
fn files_of_any_size_are_fetched_once() {
    let mut world = World::new(None);
    fs::write(world.disk.path().join("empty"), []).unwrap();
    fs::write(world.disk.path().join("large"), b"1234567".repeat(1_300_000)).unwrap();
    world.commit(0);
    let (snapshot, scratch) = (world.snapshot(1, &["empty", "large"]), TempDir::new().unwrap());
    world.archive_snapshot(snapshot);
    for pieces in [2, 0] {
        let (client, archive) = world.connect(None);
        block_on(world.restore(&archive, Target::End, scratch.path())).unwrap();
        assert_eq!(
            client
                .requests
                .lock()
                .unwrap()
                .iter()
                .filter(|(request, _)| request.contains("/files/"))
                .count(),
            pieces
        );
    }
}

#[test]
fn a_wal_file_is_put_together_from_few_of_its_parts() {
    let mut world = World::new(None);
    for _ in 0..66 {
        world.fill(2000);
        world.archive_wal();
    }
    let (client, archive) = world.connect(None);
    let archive = block_on(archive.open(IDENTITY.volume)).unwrap();
    world.wal.resize(SEGMENT_BYTES, 0);
    assert!(
        block_on(archive.wal_file("000000010000000000000001"))
            .unwrap()
            .unwrap()
            == world.wal
    );
    assert!(client.requests.lock().unwrap().len() < 10);
    for name in [
        "000000010000000000000002",
        "000000020000000000000001",
        "00000002.history",
        "../volume.json",
    ] {
        assert_eq!(block_on(archive.wal_file(name)).unwrap(), None);
    }
}

#[test]
fn times_need_a_zone_and_locations_have_no_credentials() {
    for text in [
        "2000-01-02 00:00:00+00",
        "2000-01-02T05:30:00+05:30",
        "2000-01-01 16:00:00.000 -0800",
        "2000-01-02T00:00:00Z",
        "2000-01-02 00:00:00 UTC",
    ] {
        assert_eq!(text.parse(), Ok(day(1)), "{text}");
    }
    assert_eq!(
        "2026-03-01 14:30:00.25+01"
            .parse::<Timestamp>()
            .unwrap()
            .to_string(),
        "2026-03-01 13:30:00.250000+00"
    );
    for text in [
        "",
        "yesterday",
        "2000-01-02 00:00:00",
        "2000-02-30 00:00:00Z",
        "2000-01-02 00:00:00+é",
        "2000-01-02 00:00:00+99",
    ] {
        assert!(text.parse::<Timestamp>().is_err(), "{text}");
    }
    assert_eq!(
        "file:///a/b".parse::<Location>().unwrap().to_string(),
        "/a//b/".parse::<Location>().unwrap().to_string()
    );
    for text in [
        "",
        "s3://",
        "s3://user:password@bucket/a",
        "s3://bucket/a?key=1",
        "http://host/a",
    ] {
        assert!(text.parse::<Location>().is_err(), "{text}");
    }
}

#[test]
fn a_lost_description_prevents_no_restore_and_is_replaced_only_by_its_volume() {
    let world = World::after_three_weeks(Some(ArchiveKey::new(&[1; 32])));
    world
        .content
        .lock()
        .unwrap()
        .retain(|name, _| !name.ends_with("volume.json"));
    world.try_restore(Target::End).unwrap();
    let mut other = IDENTITY;
    other.facts.system_identifier += 1;
    assert_fails(
        block_on(world.connect(None).1.claim(&other)),
        "belongs to another volume",
    );
    world.check_whole(&"a claim");
}

#[test]
fn wal_that_a_listing_has_passed_by_is_no_gap() {
    let world = World::after_three_weeks(None);
    let (all, archive) = (world.objects(), world.open());
    let mut listing = std::pin::pin!(archive.inventory());
    world
        .content
        .lock()
        .unwrap()
        .retain(|name, _| !name.contains("/wal/"));
    // Until the first two requests have been answered.
    for _ in 0..3 {
        assert!(listing.as_mut().now_or_never().is_none());
    }
    world.set_objects(&all);
    assert_eq!(block_on(listing).unwrap().gaps(), []);
}

#[test]
fn a_restore_to_a_time_avoids_a_snapshot_inside_a_later_transaction() {
    let mut world = World::new(None);
    world.pass_day(0, 1);
    let end = world.commit(2);
    world.now = day(2);
    world.fill(100);
    let snapshot = world.snapshot(1, &["old"]);
    world.archive_wal();
    world.archive_snapshot(snapshot);
    world.commit(4);
    world.archive_wal();
    assert_eq!(world.try_restore(Target::Time(day(3))).unwrap().end, end);
}
