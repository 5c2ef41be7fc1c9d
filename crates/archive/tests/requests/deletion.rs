//! The deletion of a whole archive.

use archive::{DeletedMember, DurableWal, Target};
use futures::executor::block_on;
use types::SegmentId;
use uuid::Uuid;

use crate::store::Fault;
use crate::world::{IDENTITY, World};

fn vote(world: &World, member: u128, archive_id: Uuid) -> bool {
    let member = DeletedMember {
        volume: IDENTITY.volume,
        segment: SegmentId(Uuid::from_u128(member)),
        archive_id: Some(archive_id),
        end: world.range().end,
        quorum: 4,
    };
    block_on(world.connect(None).1.vote_for_deletion(&member)).unwrap()
}

#[test]
fn only_four_members_that_have_seen_its_end_delete_an_archive() {
    let mut world = World::after_three_weeks(None);
    let id = world.open().id().unwrap();
    assert_eq!([1, 2, 3, 3].map(|member| vote(&world, member, id)), [false; 4]);
    assert!(!vote(&world, 4, Uuid::max()));
    world.commit(21);
    world.archive_wal();
    assert_eq!([4, 5, 6].map(|member| vote(&world, member, id)), [false; 3]);
    world.try_restore(Target::End).unwrap();
    assert_eq!([7, 8].map(|member| vote(&world, member, id)), [true, false]);
    assert!(world.objects().is_empty());
}

#[test]
fn an_interrupted_deletion_leaves_no_broken_snapshot_and_is_completed() {
    let world = World::after_three_weeks(None);
    let (all, files) = (world.objects(), world.names("/files/"));
    let delete = |fault| block_on(world.connect(fault).1.delete_volume(IDENTITY.volume));
    for request in 0..all.len() {
        world.set_objects(&all);
        delete(Some(Fault {
            request,
            takes_effect: true,
        }))
        .unwrap_err();
        assert!(world.names("/snapshots/").is_empty() || world.names("/files/") == files);
        assert_eq!(world.names("volume.json").len(), 1);
        delete(None).unwrap();
        assert!(world.objects().is_empty());
    }
}
