//! Copies that have files in the folders of their relatives.

use std::fs;

use archive::{Archive, ArchiveKey, Identity, LocalSnapshot, Target, Uploaded, VolumeArchive};
use futures::FutureExt;
use futures::executor::block_on;
use tempfile::TempDir;
use types::{COPY_IDENTIFIERS, ClusterFacts, VolumeId};
use uuid::Uuid;

use crate::interleavings::{Actor, deleter, explore_with};
use crate::store::Fault;
use crate::world::{FACTS, IDENTITY, WEEK, World, day};

fn copy(number: u128) -> Identity {
    Identity {
        volume: VolumeId(Uuid::from_u128(100 + number)),
        facts: ClusterFacts {
            system_identifier: COPY_IDENTIFIERS.start,
            ..FACTS
        },
        ..IDENTITY
    }
}

/// The copies share the original's WAL, which therefore stays within its first page header.
fn world(key: Option<ArchiveKey>) -> World {
    let mut world = World::new(key);
    world.commit(0);
    pass_day(&mut world, 0, &IDENTITY, &["old", "dropped"]);
    world
}

fn store(world: &World) -> Archive {
    world.connect(None).1
}

fn open(world: &World, identity: &Identity) -> VolumeArchive {
    block_on(store(world).claim(identity)).unwrap()
}

fn snapshot(world: &mut World, number: i64, paths: &[&str]) -> LocalSnapshot {
    world.now = day(number);
    world.commit(number);
    world.snapshot(1, paths)
}

fn pass_day(world: &mut World, number: i64, identity: &Identity, paths: &[&str]) {
    let mut snapshot = snapshot(world, number, paths);
    let archive = open(world, identity);
    let uploaded = block_on(archive.upload_snapshot(&mut snapshot, world, world.now));
    assert_eq!(uploaded.unwrap(), Uploaded::Complete);
    block_on(archive.expire(WEEK, world.now)).unwrap();
}

fn files(world: &World, identity: &Identity) -> usize {
    world.names(&format!("{}/files/", identity.volume)).len()
}

fn delete(world: &World, identity: &Identity) {
    block_on(store(world).delete_volume(identity.volume)).unwrap();
}

/// Fetches every complete snapshot of a volume, and returns how many there are.
fn restore_all(world: &World, identity: &Identity) -> usize {
    let archive = open(world, identity);
    let snapshots = block_on(archive.inventory()).unwrap().snapshots();
    for snapshot in &snapshots {
        let plan = block_on(archive.plan_restore(Target::Lsn(snapshot.applied), &|_, _| {}));
        assert_eq!(plan.unwrap().snapshot, *snapshot);
        let (manifest, scratch) = (
            block_on(archive.manifest(*snapshot)).unwrap(),
            TempDir::new().unwrap(),
        );
        let fetched = scratch.path().join("files");
        block_on(archive.fetch_files(&manifest, &fetched, &|_| {})).unwrap();
        for file in &manifest.files {
            let [got, wanted] =
                [&fetched, world.disk.path()].map(|dir| fs::read(dir.join(&file.path)).unwrap());
            assert_eq!(got, wanted);
        }
    }
    snapshots.len()
}

#[test]
fn copies_upload_only_what_no_relative_has_and_outlive_it() {
    for key in [None, Some(ArchiveKey::new(&[7; 32]))] {
        let mut world = world(key);
        pass_day(&mut world, 1, &copy(1), &["old", "recent"]);
        pass_day(&mut world, 1, &copy(2), &["old", "recent", "own"]);
        assert_eq!(
            [&IDENTITY, &copy(1), &copy(2)].map(|volume| files(&world, volume)),
            [2, 1, 1]
        );
        assert!(
            block_on(open(&world, &copy(2)).verify(&|_, _| {}))
                .unwrap()
                .problems
                .is_empty()
        );

        pass_day(&mut world, 2, &IDENTITY, &["recent"]);
        pass_day(&mut world, 20, &IDENTITY, &["recent"]);
        assert_eq!(
            files(&world, &IDENTITY),
            2,
            "one is lent, and an original borrows nothing"
        );
        delete(&world, &IDENTITY);
        delete(&world, &copy(1));
        assert_eq!([&IDENTITY, &copy(1)].map(|volume| files(&world, volume)), [1, 1]);
        assert_eq!(restore_all(&world, &copy(2)), 1);
        let listed = block_on(store(&world).list()).unwrap();
        assert!(listed.len() == 3 && listed.iter().all(|volume| volume.problem.is_none()));
        assert_eq!(block_on(store(&world).volumes()).unwrap(), [copy(2)]);

        pass_day(&mut world, 21, &copy(2), &["recent", "own"]);
        pass_day(&mut world, 40, &copy(2), &["recent", "own"]);
        assert!(world.names(&format!("{}/", IDENTITY.volume)).is_empty());
        assert_eq!(restore_all(&world, &copy(2)), 2);
        delete(&world, &copy(2));
        assert_eq!(world.names(""), [""; 0]);
    }
}

#[test]
fn a_deletion_without_the_key_keeps_all_files_of_a_lender() {
    let mut world = world(Some(ArchiveKey::new(&[7; 32])));
    pass_day(&mut world, 1, &copy(1), &["old"]);
    let key = world.key.take();
    delete(&world, &IDENTITY);
    assert_eq!(files(&world, &IDENTITY), 2);
    world.key = key;
    assert_eq!(restore_all(&world, &copy(1)), 1);
    world.key = None;
    delete(&world, &copy(1));
    assert_eq!(world.names(""), [""; 0]);
}

#[test]
fn a_damaged_loan_is_reported_and_keeps_its_files() {
    let mut world = world(None);
    pass_day(&mut world, 1, &copy(1), &["old"]);
    let loan = world.names("FFFFFFFFFFFFFFFF").remove(0);
    world.content.lock().unwrap().get_mut(&loan).unwrap().0 = "rotten".into();
    for number in [2, 20] {
        let later = snapshot(&mut world, number, &["new"]);
        world.archive_snapshot(later);
    }
    let error = block_on(world.open().expire(WEEK, world.now)).unwrap_err();
    assert!(error.to_string().contains(&loan), "{error}");
    assert_eq!(restore_all(&world, &copy(1)), 1);
}

#[test]
fn a_deleted_lender_can_begin_a_new_archive() {
    let mut world = world(None);
    pass_day(&mut world, 1, &copy(1), &["old"]);
    delete(&world, &IDENTITY);
    pass_day(&mut world, 2, &IDENTITY, &["new"]);
    assert_eq!(
        [&IDENTITY, &copy(1)].map(|volume| restore_all(&world, volume)),
        [1, 1]
    );
    delete(&world, &copy(1));
    assert_eq!(restore_all(&world, &IDENTITY), 1);
}

#[test]
fn an_interrupted_deletion_of_a_borrower_leaves_no_loan_when_it_is_repeated() {
    let mut world = world(None);
    pass_day(&mut world, 1, &copy(1), &["old", "own"]);
    delete(&world, &IDENTITY);
    let before = world.objects();
    for request in 0.. {
        world.set_objects(&before);
        let fault = Fault {
            request,
            takes_effect: true,
        };
        if block_on(world.connect(Some(fault)).1.delete_volume(copy(1).volume)).is_ok() {
            return assert!(request > 10);
        }
        delete(&world, &copy(1));
        assert_eq!(world.names(""), [""; 0], "after request {request}");
    }
}

/// Lets the first snapshot of a copy meet `rival` in every order of their requests.
fn borrow_beside<'a>(title: &str, world: &'a World, snapshot: &'a LocalSnapshot, rival: Actor<'a>) {
    open(world, &copy(9));
    let borrower: Actor<'_> = Box::new(move |archive| {
        async move {
            let archive = archive.store().open(copy(9).volume).await.unwrap();
            let uploaded = archive
                .upload_snapshot(&mut snapshot.clone(), world, world.now)
                .await;
            format!("{:?}", uploaded.unwrap())
        }
        .boxed_local()
    });
    let outcomes = explore_with(title, world, &[borrower, rival], &|_| {
        restore_all(world, &copy(9));
    });
    assert_eq!(outcomes, ["Complete", "Obsolete"]);
}

fn remover<'a>(volume: VolumeId) -> Actor<'a> {
    Box::new(move |archive| {
        async move {
            archive.store().delete_volume(volume).await.unwrap();
            String::new()
        }
        .boxed_local()
    })
}

#[test]
fn a_lender_that_is_deleted_leaves_a_new_loan_whole() {
    let mut world = world(None);
    let snapshot = snapshot(&mut world, 1, &["old"]);
    borrow_beside(
        "borrower and deletion",
        &world,
        &snapshot,
        remover(IDENTITY.volume),
    );
}

#[test]
fn a_lender_s_retention_leaves_a_new_loan_whole() {
    let mut world = world(None);
    let borrowing = snapshot(&mut world, 1, &["old"]);
    for number in [2, 20] {
        let later = snapshot(&mut world, number, &["new"]);
        world.archive_snapshot(later);
    }
    borrow_beside("borrower and retention", &world, &borrowing, deleter(&world));
}

#[test]
fn a_loan_that_is_passed_on_outlasts_the_first_borrower() {
    let mut world = world(None);
    pass_day(&mut world, 1, &copy(1), &["old"]);
    for number in [2, 20] {
        pass_day(&mut world, number, &IDENTITY, &["new"]);
    }
    let snapshot = snapshot(&mut world, 20, &["old"]);
    let world = &world;
    let rival: Actor<'_> = Box::new(move |archive| {
        remover(copy(1).volume)(archive.clone())
            .then(move |_| deleter(world)(archive))
            .boxed_local()
    });
    borrow_beside("second borrower, deletion and retention", world, &snapshot, rival);
}
