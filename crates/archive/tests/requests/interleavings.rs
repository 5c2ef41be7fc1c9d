//! Clients run in every order of their requests. Every state on the way is checked, so each client may also stop anywhere.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;
use std::task::{Context, Poll, Waker};

use archive::{LocalSnapshot, Target, VolumeArchive};
use futures::FutureExt;
use futures::executor::block_on;
use futures::future::LocalBoxFuture;

use crate::store::hash;
use crate::world::{IDENTITY, SEGMENT_BYTES, WEEK, World, day};

/// Starts a client, which ends with a word for its outcome.
pub type Actor<'a> = Box<dyn Fn(VolumeArchive) -> LocalBoxFuture<'a, String> + 'a>;

pub fn uploader<'a>(world: &'a World, snapshot: &'a LocalSnapshot) -> Actor<'a> {
    Box::new(move |archive| {
        async move {
            format!(
                "{:?}",
                archive
                    .upload_snapshot(&mut snapshot.clone(), world, world.now)
                    .await
                    .unwrap()
            )
        }
        .boxed_local()
    })
}

pub fn deleter(world: &World) -> Actor<'_> {
    Box::new(move |archive| {
        async move {
            archive.expire(WEEK, world.now).await.unwrap();
            String::new()
        }
        .boxed_local()
    })
}

fn explore(title: &str, world: &World, actors: &[Actor<'_>]) -> Vec<String> {
    explore_with(title, world, actors, &|story| {
        world.check_whole(story);
        world.plan(Target::Time(day(13))).unwrap();
    })
}

/// Returns the outcomes of the first actor. Orders that lead to the same objects and the same answers are followed once.
pub fn explore_with(
    title: &str,
    world: &World,
    actors: &[Actor<'_>],
    check: &dyn Fn(&dyn Debug),
) -> Vec<String> {
    let (before, mut context) = (world.objects(), Context::from_waker(Waker::noop()));
    let (mut seen, mut checked, mut outcomes) = (HashSet::new(), HashSet::new(), BTreeSet::new());
    // The first step of each actor only leads to its first request.
    let mut schedules = vec![(0..actors.len()).collect::<Vec<_>>()];
    while let Some(schedule) = schedules.pop() {
        world.set_objects(&before);
        let (mut clients, mut running) = (Vec::new(), Vec::new());
        for actor in actors {
            let (client, archive) = world.connect(None);
            running.push(Some(actor(block_on(archive.open(IDENTITY.volume)).unwrap())));
            clients.push(client);
        }
        for &next in &schedule {
            if let Poll::Ready(outcome) = running[next].as_mut().unwrap().poll_unpin(&mut context) {
                running[next] = None;
                outcomes.extend((next == 0).then_some(outcome));
            }
        }
        let requests: Vec<_> = clients
            .iter()
            .map(|client| client.requests.lock().unwrap().clone())
            .collect();
        let objects = hash(&world.objects());
        if checked.insert(objects) {
            check(&(&schedule, &requests));
        }
        if seen.insert((objects, hash(&requests))) {
            schedules.extend(
                (0..actors.len())
                    .filter(|next| running[*next].is_some())
                    .map(|next| [&schedule[..], &[next]].concat()),
            );
        }
    }
    println!(
        "{title}: {} states, {} contents of the store",
        seen.len(),
        checked.len()
    );
    outcomes.into_iter().collect()
}

#[test]
fn a_deleter_never_removes_what_an_upload_takes_over() {
    let mut world = World::after_three_weeks(None);
    world.commit(20);
    world.archive_wal();
    // Its old file is only in the snapshot that is due for deletion.
    let snapshot = world.snapshot(1, &["old", "new"]);
    assert_eq!(
        explore(
            "uploader and deleter",
            &world,
            &[uploader(&world, &snapshot), deleter(&world)]
        ),
        ["Complete", "Obsolete"]
    );
}

#[test]
fn an_upload_that_is_overtaken_is_whole_or_canceled() {
    let mut world = World::new(None);
    world.pass_day(0, 1);
    world.now = day(20);
    world.commit(20);
    let slow = world.snapshot(1, &["old", "slow"]);
    world.commit(20);
    world.archive_wal();
    let fast = &world.snapshot(2, &["fast"]);
    let world = &world;
    let overtaker: Actor<'_> = Box::new(move |archive| {
        uploader(world, fast)(archive.clone())
            .then(move |_| deleter(world)(archive))
            .boxed_local()
    });
    assert_eq!(
        explore(
            "two uploaders, one of which then deletes",
            world,
            &[uploader(world, &slow), overtaker]
        ),
        ["Complete", "Obsolete"]
    );
}

#[test]
fn two_deleters_keep_what_one_would() {
    let mut world = World::new(None);
    for number in [0, 5, 20] {
        world.now = day(number);
        world.commit(number);
        let snapshot = world.snapshot(1, &["old", &format!("day{number}")]);
        world.archive_snapshot(snapshot);
    }
    explore("two deleters", &world, &[deleter(&world), deleter(&world)]);
}

#[test]
fn a_reader_finds_the_wal_of_parts_that_are_replaced() {
    let mut world = World::new(None);
    world.pass_day(0, 1);
    let end = world.commit(20);
    world.archive_wal();
    world.fill(SEGMENT_BYTES);
    let world = &world;
    let reader: Actor<'_> = Box::new(move |archive| {
        async move {
            archive
                .plan_restore(Target::Lsn(end), &|_, _| {})
                .await
                .unwrap()
                .end
                .to_string()
        }
        .boxed_local()
    });
    let writer: Actor<'_> = Box::new(move |archive| {
        async move {
            world.upload_wal(&archive).await.unwrap();
            deleter(world)(archive).await
        }
        .boxed_local()
    });
    assert_eq!(
        explore("reader and deleter", world, &[reader, writer]),
        [end.to_string()]
    );
}

#[test]
fn a_verification_does_not_miss_what_expires_while_it_runs() {
    let world = World::after_three_weeks(None);
    let (before, mut context) = (world.objects(), Context::from_waker(Waker::noop()));
    for requests in 1.. {
        world.set_objects(&before);
        let archive = world.open();
        let mut verifying = archive.verify(&|_, _| {}).boxed_local();
        if (0..requests).any(|_| verifying.poll_unpin(&mut context).is_ready()) {
            return assert!(requests > 10);
        }
        block_on(deleter(&world)(world.open()));
        assert!(world.objects().len() < before.len());
        let problems = block_on(verifying).unwrap().problems;
        assert!(problems.is_empty(), "after {requests} requests: {problems:?}");
    }
}
