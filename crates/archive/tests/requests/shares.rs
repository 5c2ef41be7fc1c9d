//! Snapshots of different ages and widths: which ones a restore takes, and which ones the retention keeps.

use archive::{ArchiveError, Result, SnapshotName, Target, Uploaded};
use futures::executor::block_on;
use types::{ArchiveSummary, Lsn};

use crate::interleavings::{deleter, explore_with, uploader};
use crate::store::Fault;
use crate::world::{IDENTITY, SEGMENT_BYTES, WEEK, World, day};

/// Writes a WAL segment and a commit on this day, and archives snapshots of these shares. Returns the end of the log.
fn pass_day(world: &mut World, number: i64, shares: &str) -> Lsn {
    world.now = day(number);
    world.fill(SEGMENT_BYTES);
    let end = world.commit(number);
    world.archive_wal();
    for share in shares.split_whitespace() {
        let file = format!("day{number}-{}", share.replace('/', "-"));
        let snapshot = world.snapshot_of(share.parse().unwrap(), 1, &["old", &file]);
        world.archive_snapshot(snapshot);
    }
    end
}

/// Returns a volume that is split from 1 to 2 on day 2, and to 4 on days 6 and 8, with the end of each day.
fn split_twice() -> (World, Vec<Lsn>) {
    let mut world = World::new(None);
    let days = [
        "0/1", "", "0/2", "1/2", "", "0/2", "2/4", "0/4 1/2", "1/4 3/4", "",
    ];
    let ends = (0..)
        .zip(days)
        .map(|(number, shares)| pass_day(&mut world, number, shares))
        .collect();
    (world, ends)
}

/// Restores each share, and returns its snapshot's share and day, such as `0/2@5`.
fn restore(world: &World, ends: &[Lsn], target: Target, count: Option<u32>) -> Result<String> {
    let plans = world.restore_shares(target, count.map(|count| count.try_into().unwrap()))?;
    assert!(
        plans
            .iter()
            .all(|plan| plan.end == plans[0].end && plan.snapshot.applied <= plan.end)
    );
    Ok(describe(plans.iter().map(|plan| plan.snapshot), ends))
}

fn describe(snapshots: impl Iterator<Item = SnapshotName>, ends: &[Lsn]) -> String {
    let day_of = |lsn| ends.iter().position(|end| *end == lsn).unwrap();
    Vec::from_iter(snapshots.map(|snapshot| format!("{}@{}", snapshot.share, day_of(snapshot.applied))))
        .join(" ")
}

fn kept(world: &World, ends: &[Lsn]) -> String {
    describe(
        block_on(world.open().inventory())
            .unwrap()
            .snapshots()
            .into_iter(),
        ends,
    )
}

fn expire(world: &World) {
    block_on(world.open().expire(WEEK, world.now)).unwrap();
}

fn summary(world: &World) -> ArchiveSummary {
    let archive = world.open();
    block_on(archive.summarize(&block_on(archive.inventory()).unwrap())).unwrap()
}

fn remove(world: &World, part: &str) {
    let mut objects = world.objects();
    objects.retain(|name, _| !name.contains(part));
    assert!(objects.len() < world.objects().len());
    world.set_objects(&objects);
}

#[test]
fn each_share_takes_the_newest_snapshot_that_covers_it() {
    let (world, ends) = split_twice();
    let expected = [
        "0/1@0",
        "0/1@0",
        "0/2@2 0/1@0",
        "0/2@2 1/2@3",
        "0/2@2 1/2@3",
        "0/2@5 1/2@3",
        "0/2@5 1/2@3 2/4@6 1/2@3",
        "0/4@7 1/2@7 2/4@6 1/2@7",
        "0/4@7 1/4@8 2/4@6 3/4@8",
        "0/4@7 1/4@8 2/4@6 3/4@8",
    ];
    for ((number, end), expected) in (0..).zip(&ends).zip(expected) {
        for target in [Target::Lsn(*end), Target::Time(day(number))] {
            assert_eq!(
                restore(&world, &ends, target, None).unwrap(),
                expected,
                "{target:?}"
            );
            assert_eq!(world.restore_shares(target, None).unwrap()[0].end, *end);
        }
    }
}

#[test]
fn a_restore_may_have_more_shares_and_fewer_only_while_wider_snapshots_stay() {
    let (world, ends) = split_twice();
    let at = |number: usize, count| restore(&world, &ends, Target::Lsn(ends[number]), Some(count));
    assert_eq!(at(3, 4).unwrap(), "0/2@2 1/2@3 0/2@2 1/2@3");
    assert_eq!(at(9, 2).unwrap(), "0/2@5 1/2@7");
    assert_eq!(at(9, 1).unwrap(), "0/1@0");
    remove(&world, "snapshots/00");
    assert!(matches!(at(9, 1), Err(ArchiveError::TooFewShares(count)) if count.get() == 4));
    assert!(matches!(
        world.plan(Target::End),
        Err(ArchiveError::TooFewShares(_))
    ));
    assert!(
        matches!(at(1, 2), Err(ArchiveError::TooEarly { lsn, time }) if (lsn, time) == (ends[3], day(3)))
    );
}

#[test]
fn a_time_after_a_split_has_its_shares_though_the_last_commit_was_before_it() {
    let mut world = World::new(None);
    let end = pass_day(&mut world, 0, "0/1");
    world.now = day(2);
    world.fill(100);
    world.archive_wal();
    for share in ["0/2", "1/2"] {
        let snapshot = world.snapshot_of(share.parse().unwrap(), 1, &["old"]);
        world.archive_snapshot(snapshot);
    }
    pass_day(&mut world, 4, "");
    assert_eq!(
        restore(&world, &[end], Target::Time(day(1)), None).unwrap(),
        "0/1@0"
    );
    assert_eq!(
        restore(&world, &[end], Target::Time(day(3)), None).unwrap(),
        "0/1@0 0/1@0"
    );
}

#[test]
fn a_share_whose_file_is_lost_takes_its_parents_snapshot() {
    let (world, ends) = split_twice();
    remove(&world, "files/3-4/");
    assert_eq!(
        restore(&world, &ends, Target::End, None).unwrap(),
        "0/4@7 1/4@8 2/4@6 1/2@7"
    );
    let problems = block_on(world.open().verify(&|_, _| {})).unwrap().problems;
    assert!(!problems.is_empty() && problems.iter().all(|problem| problem.contains("files/3-4/")));
}

#[test]
fn an_archive_is_only_as_good_as_its_worst_share() {
    let mut world = World::new(None);
    let first = pass_day(&mut world, 0, "0/2");
    let listed = |world: &World| block_on(world.connect(None).1.list()).unwrap()[0].oldest_snapshot_at;
    let lacking = summary(&world);
    assert_eq!(
        (
            lacking.snapshot_lsn,
            lacking.oldest_restore_time_us,
            listed(&world)
        ),
        (None, None, None)
    );
    let message = "the archive has no snapshot of share 1/2 yet";
    assert_eq!(
        world.restore_shares(Target::End, None).unwrap_err().to_string(),
        message
    );
    assert_eq!(
        Vec::from_iter(block_on(world.open().verify(&|_, _| {})).unwrap().problems),
        [message]
    );

    pass_day(&mut world, 2, "1/2");
    let whole = summary(&world);
    assert_eq!(
        (whole.snapshot_lsn, whole.snapshot_at_us),
        (Some(first), Some(day(0).0))
    );
    assert_eq!(
        (whole.oldest_restore_time_us, listed(&world)),
        (Some(day(2).0), Some(day(2)))
    );
    world.restore_shares(Target::Time(day(2)), None).unwrap();
    let too_early = world.restore_shares(Target::Time(day(1)), None);
    assert!(matches!(too_early, Err(ArchiveError::TooEarly { time, .. }) if time == day(2)));
}

#[test]
fn a_gap_counts_until_every_share_has_a_snapshot_after_it() {
    let mut world = World::new(None);
    pass_day(&mut world, 0, "0/2 1/2");
    world.fill(2 * SEGMENT_BYTES);
    world.kept_from = world.commit(1);
    pass_day(&mut world, 2, "0/2");
    assert_eq!(summary(&world).snapshot_lsn, None);
    for target in [Target::End, Target::Time(day(2))] {
        assert!(matches!(
            world.restore_shares(target, None),
            Err(ArchiveError::Gap(_))
        ));
    }
    pass_day(&mut world, 3, "1/2");
    assert!(summary(&world).snapshot_lsn.is_some());
    world.restore_shares(Target::End, None).unwrap();
}

/// Share 1/2 is slow: it uploads on day 20 what its store had on day 10, while 0/2 is far ahead and deletes.
#[test]
fn one_shares_retention_spares_the_others() {
    for has_earlier_snapshot in [true, false] {
        let mut world = World::new(None);
        pass_day(
            &mut world,
            0,
            if has_earlier_snapshot { "0/2 1/2" } else { "0/2" },
        );
        pass_day(&mut world, 10, "");
        let slow = world.snapshot_of("1/2".parse().unwrap(), 2, &["slow"]);
        pass_day(&mut world, 11, "");
        pass_day(&mut world, 12, "0/2");
        pass_day(&mut world, 20, "0/2");
        let check = |story: &dyn std::fmt::Debug| {
            let mut problems = block_on(world.open().verify(&|_, _| {})).unwrap().problems;
            problems.retain(|problem| has_earlier_snapshot || !problem.contains("no snapshot of share 1/2"));
            assert!(problems.is_empty(), "{problems:?} after {story:#?}");
        };
        let before = world.objects();
        let actors = [uploader(&world, &slow), deleter(&world)];
        assert_eq!(explore_with("two shares", &world, &actors, &check), ["Complete"]);
        world.set_objects(&before);
        expire(&world);
        world.archive_snapshot(slow.clone());
        assert_eq!(world.names("snapshots/0-2/").len(), 4, "day 0 has expired");
        world.restore_shares(Target::Time(day(12)), None).unwrap();
    }
}

#[test]
fn a_parent_stays_until_both_halves_cover_the_retention() {
    let mut world = World::new(None);
    let mut ends = Vec::new();
    let steps = [
        ("0/1", "0/1@0"),
        ("0/2", "0/1@0 0/2@1"),
        ("0/2", "0/1@0 0/2@1 0/2@2"),
        ("1/2", "0/1@0 0/2@2 1/2@3"),
        ("0/4", "0/2@2 1/2@3 0/4@4"),
        ("2/4", "0/2@2 1/2@3 0/4@4 2/4@5"),
        ("0/4", "1/2@3 0/4@4 2/4@5 0/4@6"),
        // The split is taken back.
        ("0/2", "1/2@3 2/4@5 0/4@6 0/2@7"),
        ("1/2", "1/2@3 0/2@7 1/2@8"),
    ];
    for (number, (shares, expected)) in (0..).step_by(10).zip(steps) {
        ends.push(pass_day(&mut world, number, shares));
        expire(&world);
        assert_eq!(kept(&world, &ends), expected, "on day {number}");
        world.check_whole(&number);
        world
            .restore_shares(Target::Time(day((number - 7).max(0))), None)
            .unwrap();
    }
    let files = world.names("/files/");
    assert!(files.iter().all(|name| name.contains("-2/")), "{files:?}");
    assert!(
        world.names("/wal/").len() <= 6,
        "the WAL before day 30 has expired"
    );
}

#[test]
fn an_abandoned_upload_is_canceled_only_by_snapshots_of_its_own_pages() {
    let mut world = World::new(None);
    pass_day(&mut world, 0, "0/1");
    // The volume is idle, so the halves are at their parent's position.
    let mut half = world.snapshot_of("1/2".parse().unwrap(), 2, &["half"]);
    for request in 1.. {
        let fault = Fault {
            request,
            takes_effect: true,
        };
        let archive = block_on(world.connect(Some(fault)).1.open(IDENTITY.volume)).unwrap();
        block_on(archive.upload_snapshot(&mut half, &world, world.now)).unwrap_err();
        if !world.names("files/1-2/").is_empty() {
            break;
        }
    }
    pass_day(&mut world, 1, "0/2");
    expire(&world);
    assert_eq!(world.names("files/1-2/").len(), 1);
    let abandoned = world.names("files/1-2/").remove(0);
    pass_day(&mut world, 2, "1/4");
    expire(&world);
    assert_eq!(world.names(&abandoned).len(), 1);
    pass_day(&mut world, 3, "3/4");
    expire(&world);
    assert!(world.names(&abandoned).is_empty());
    let outcome = block_on(world.open().upload_snapshot(&mut half, &world, world.now));
    assert_eq!(outcome.unwrap(), Uploaded::Obsolete);
}

/// Release aa0334b takes a name for a snapshot if it begins with a number, and for a file if it begins with a UUID. It keeps the WAL
/// after the second number of every upload that it cannot cancel, and cancels only those at or below its newest snapshot.
#[test]
fn an_earlier_release_sees_no_part_of_a_share_and_an_upload_that_needs_all_wal() {
    let mut world = World::new(None);
    pass_day(&mut world, 0, "0/1");
    assert_eq!(
        world.names("/snapshots/").len(),
        2,
        "a volume without shares has no fence"
    );
    let before = world.objects();
    pass_day(&mut world, 1, "0/2 1/2");
    expire(&world);
    let mut added = [world.names("/snapshots/"), world.names("/files/")].concat();
    added.retain(|name| !before.contains_key(name) && !name.contains("s/0-2/") && !name.contains("s/1-2/"));
    let fence = "snapshots/FFFFFFFFFFFFFFFF.0000000000000000.00000000-0000-0000-0000-000000000000.open";
    assert_eq!(added, [format!("{}/{fence}", IDENTITY.volume)]);
}
