//! Every request fails once, before or after it has taken effect.

use std::collections::BTreeMap;

use archive::{Archive, ArchiveError, DurableWal, LocalSnapshot, Result, Target, Uploaded};
use futures::executor::block_on;
use tempfile::TempDir;

use crate::store::{Content, Fault};
use crate::world::{IDENTITY, SEGMENT_BYTES, WEEK, World, day};

/// Returns the kind of an object or folder.
fn kind(name: &str) -> &str {
    match name.split('/').nth(1).unwrap_or_default() {
        "" => "everything",
        "snapshots" if name.contains('.') => &name[name.len() - 5..],
        folder => folder,
    }
}

fn difference(before: &Content, after: &Content) -> String {
    let mut counts = BTreeMap::new();
    for (sign, one, other) in [('+', after, before), ('-', before, after)] {
        for (name, content) in one {
            match other.get(name) {
                Some(same) => assert!(same == content, "{name} was changed"),
                None => *counts.entry((sign, kind(name))).or_insert(0) += 1,
            }
        }
    }
    let parts: Vec<String> = counts
        .iter()
        .map(|((sign, kind), count)| format!("{sign}{count} {kind}"))
        .collect();
    if parts.is_empty() {
        "nothing".to_owned()
    } else {
        parts.join(", ")
    }
}

/// Runs `work` with each fault, and prints a row for each request. The failure must be reported, `check` must hold for
/// what it has left, and a second attempt must end with the objects of an undisturbed one, apart from marks of cancellation.
fn fail_each<S>(
    title: &str,
    world: &World,
    begin: impl Fn() -> S,
    work: impl AsyncFn(&mut S, &Archive) -> Result<()>,
    check: impl Fn(),
) {
    let (before, (client, archive)) = (world.objects(), world.connect(None));
    let names = || -> Vec<String> {
        world
            .objects()
            .into_iter()
            .filter(|(_, (content, _))| content != "canceled\n")
            .map(|(name, _)| name)
            .collect()
    };
    block_on(work(&mut begin(), &archive)).unwrap();
    let expected = names();
    let mut table = format!(
        "\n| {title}: failed request | left if it had no effect | left if its answer was lost |\n| --- | --- | --- |\n"
    );
    for (request, (text, _)) in client.requests.lock().unwrap().iter().enumerate() {
        let [without, with] = [false, true].map(|takes_effect| {
            world.set_objects(&before);
            let mut state = begin();
            let outcome = block_on(work(
                &mut state,
                &world
                    .connect(Some(Fault {
                        request,
                        takes_effect,
                    }))
                    .1,
            ));
            assert!(
                matches!(outcome, Err(ArchiveError::Request(_))),
                "{text}: {outcome:?}"
            );
            let left = world.objects();
            check();
            world.set_objects(&left);
            block_on(work(&mut state, &world.connect(None).1)).unwrap();
            assert_eq!(names(), expected, "after a failure of {text}");
            check();
            difference(&before, &left)
        });
        let (verb, name) = text.split_once(' ').unwrap();
        table += &format!(
            "| {}. {verb} {} | {without} | {with} |\n",
            request + 1,
            kind(name)
        );
    }
    println!("{table}");
}

fn check_last_week(world: &World) {
    world.check_whole(&"a failure");
    world.try_restore(Target::Time(day(13))).unwrap();
    world.try_restore(Target::End).unwrap();
}

async fn upload(world: &World, snapshot: &mut LocalSnapshot, archive: &Archive) -> Result<()> {
    let archive = archive.claim(&IDENTITY).await?;
    world.upload_wal(&archive).await?;
    assert_eq!(
        archive.upload_snapshot(snapshot, world, world.now).await?,
        Uploaded::Complete
    );
    Ok(())
}

#[test]
fn any_request_of_the_first_upload_may_fail() {
    let mut world = World::new(None);
    let end = world.commit(0);
    let snapshot = world.snapshot(1, &["a", "b"]);
    let check = || match world.try_restore(Target::End) {
        Err(ArchiveError::NoVolume(_) | ArchiveError::NoSnapshot) => {}
        restored => assert_eq!(restored.unwrap().end, end),
    };
    fail_each(
        "first upload",
        &world,
        || snapshot.clone(),
        async |snapshot, archive| upload(&world, snapshot, archive).await,
        check,
    );
}

#[test]
fn any_request_of_a_later_upload_may_fail_and_its_remains_are_deleted() {
    let mut world = World::after_three_weeks(None);
    world.fill(SEGMENT_BYTES);
    world.commit(20);
    let (snapshot, successor) = (world.snapshot(2, &["old", "a", "b"]), world.snapshot(3, &["c"]));
    let check = || {
        check_last_week(&world);
        // The uploader never comes back, and another member takes over.
        let is_complete = world.plan(Target::End).unwrap().snapshot.applied == world.range().end;
        world.archive_wal();
        world.archive_snapshot(successor.clone());
        block_on(world.open().expire(WEEK, world.now)).unwrap();
        assert_eq!(world.names("/files/").len(), if is_complete { 6 } else { 4 });
        check_last_week(&world);
    };
    fail_each(
        "later upload",
        &world,
        || snapshot.clone(),
        async |snapshot, archive| upload(&world, snapshot, archive).await,
        check,
    );
}

#[test]
fn any_request_of_the_retention_may_fail() {
    let mut world = World::after_three_weeks(None);
    let abandoned = world.snapshot(3, &["abandoned"]);
    let before = world.objects();
    world.archive_snapshot(abandoned);
    world
        .content
        .lock()
        .unwrap()
        .retain(|name, _| before.contains_key(name) || !name.ends_with(".json"));
    let expire =
        async |(): &mut (), archive: &Archive| archive.claim(&IDENTITY).await?.expire(WEEK, world.now).await;
    fail_each("retention", &world, || (), expire, || check_last_week(&world));
    assert_eq!(
        ["/files/", ".open", "/wal/", "/parts/"].map(|kind| world.names(kind).len()),
        [3, 2, 1, 1]
    );
}

#[test]
fn any_request_of_a_restore_may_fail() {
    let world = World::after_three_weeks(None);
    let before = world.objects();
    let restore = async |scratch: &mut TempDir, archive: &Archive| {
        world
            .restore(archive, Target::Time(day(13)), scratch.path())
            .await
            .map(drop)
    };
    fail_each(
        "restore",
        &world,
        || TempDir::new().unwrap(),
        restore,
        || assert!(world.objects() == before),
    );
}
