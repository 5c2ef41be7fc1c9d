//! Archives without a UUID, and archives that have lost it.

use archive::ArchiveError;
use futures::executor::block_on;
use types::ArchiveSummary;
use uuid::Uuid;

use crate::world::{BEGIN, IDENTITY, World};

fn resume(world: &World, archive_id: Option<Uuid>) -> Result<Option<Uuid>, ArchiveError> {
    let known = ArchiveSummary {
        archive_id,
        archived_lsn: BEGIN,
        ..ArchiveSummary::default()
    };
    Ok(block_on(world.connect(None).1.resume(&IDENTITY, &known))?.id())
}

#[test]
fn an_archive_without_a_uuid_is_continued_and_not_begun_again() {
    let world = World::after_three_weeks(None);
    let name = world.names("volume.json").remove(0);
    let json = serde_json::json!({ "format": 1, "identity": IDENTITY, "key_fingerprint": null });
    let sealed = format!(
        "{json}\n{:>10}\n",
        crc32c::crc32c(format!("{name}{json}").as_bytes())
    );
    world
        .content
        .lock()
        .unwrap()
        .insert(name, (sealed.into(), world.now));
    for known in [None, Some(Uuid::nil())] {
        assert_eq!(resume(&world, known).unwrap(), Some(Uuid::nil()));
        assert!(matches!(
            resume(&World::new(None), known),
            Err(ArchiveError::OtherArchive(_))
        ));
    }
}

#[test]
fn a_lost_description_is_replaced_with_its_uuid_but_not_beside_stray_objects() {
    let world = World::after_three_weeks(None);
    let id = world.open().id();
    world
        .content
        .lock()
        .unwrap()
        .retain(|name, _| !name.ends_with("volume.json"));
    assert_eq!(resume(&world, id).unwrap(), id);
    world
        .content
        .lock()
        .unwrap()
        .retain(|name, _| name.contains("/snapshots/"));
    assert!(matches!(resume(&world, id), Err(ArchiveError::OtherArchive(_))));
}
