//! What must be true after each step. A writer's rows must be right immediately; everything else may take a moment.

use api::{Access, ComputeState, Role};

use super::ledger::Rows;
use super::model::{Database, Model, Region, Trouble};
use super::world::{World, eventually};

/// Fails the attempt of an [`eventually`].
macro_rules! expect {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(format!($($message)*));
        }
    };
}

pub fn show(world: &World, region: Region, name: &str) -> Result<api::Database, String> {
    world.ask(region, &format!("database show {name}"))
}

pub fn shares(world: &World, region: Region, name: &str) -> u32 {
    eventually(|| {
        show(world, region, name)?
            .layout
            .ok_or(format!("{name} has no layout"))
    })
    .share_count
}

pub fn rows(world: &World, uri: &str) -> Result<Rows, String> {
    let listed = world.psql(uri, "TABLE ledger")?;
    Ok(listed.lines().map(|row| row.parse().unwrap()).collect())
}

pub fn all(world: &World, model: &mut Model) {
    let is_up = [0, 1].map(|region| model.is_up(region));
    let relays_to = [0, 1].map(|region| model.relays_to(region));
    let is_whole = [0, 1].map(|region| model.is_whole(region));
    let is_parted = model.is_parted();
    for (name, database) in &mut model.databases {
        let primary = database.primary;
        let mut is_informed = is_up;
        if let Some(superseded) = &mut database.superseded {
            // The former primary learns of the promotion only over the link.
            is_informed[1 - primary] &= !is_parted;
            superseded.may_commit &= is_parted;
        }
        roles(world, name, database, is_informed);
        if is_up[primary] {
            described(world, name, database, primary, is_whole[primary]);
            writer(world, name, database);
        }
        if database.has_follower() && is_up[1 - primary] {
            described(world, name, database, 1 - primary, is_whole[1 - primary]);
            follower(world, name, database, relays_to[1 - primary]);
        }
    }
    for region in [0, 1].into_iter().filter(|region| is_up[*region]) {
        listed(world, model, region);
        doctor(world, model, region);
    }
}

/// There is one primary, and the other region runs no writer.
pub fn roles(world: &World, name: &str, database: &Database, is_informed: [bool; 2]) {
    for region in [0, 1] {
        if is_informed[region] && database.sides[region].is_some() {
            eventually(|| {
                let shown = show(world, region, name)?;
                let is_primary = region == database.primary;
                let has_writer = shown
                    .computes
                    .iter()
                    .any(|compute| compute.state == ComputeState::Writer);
                let is_right =
                    (shown.regions.role == Role::Primary) == is_primary && (is_primary || !has_writer);
                expect!(
                    is_right,
                    "{name} has the wrong role in region {region}: {shown:?}"
                );
                Ok(())
            });
        }
    }
}

/// Policy and URIs have not changed unasked, and quota and shares are as ordered.
///
/// A copy of a moment before a split begins with whole stores, which keep the other share's pages until all zones are there.
fn described(world: &World, name: &str, database: &Database, region: Region, is_whole: bool) {
    let side = database.sides[region].as_ref().unwrap();
    eventually(|| {
        let shown = show(world, region, name)?;
        assert_eq!(
            shown.policy, side.policy,
            "the policy of {name} in region {region}"
        );
        let layout = shown
            .layout
            .map(|it| (it.quota_bytes, it.share_count, it.is_splitting && is_whole));
        let expected = (
            database.settings.quota_gb.map(|quota| quota << 30),
            side.shares,
            false,
        );
        expect!(
            layout == Some(expected),
            "{name} has {layout:?} in region {region}, not {expected:?}"
        );
        let printed: Access = world.ask(region, &format!("database uri {name}"))?;
        assert!(
            printed == side.access,
            "the URI of {name} was {}, and is {}",
            side.access.uri,
            printed.uri
        );
        Ok(())
    });
}

fn settings(world: &World, database: &Database, uri: &str) -> Result<(), String> {
    let found = world.psql(
        uri,
        "SELECT current_setting('work_mem'), current_setting('track_commit_timestamp')",
    )?;
    let tracks = if database.settings.tracks_commits {
        "on"
    } else {
        "off"
    };
    let expected = format!("{}MB|{tracks}", database.settings.work_mem_mb);
    expect!(
        found == expected,
        "{uri} has the settings {found}, not {expected}"
    );
    Ok(())
}

fn writer(world: &World, name: &str, database: &mut Database) {
    let side = database.side(database.primary).clone();
    if side.may_sleep {
        return;
    }
    let found = eventually(|| rows(world, &side.access.uri));
    database.ledger.check(name, &found);
    eventually(|| settings(world, database, &side.access.uri));
    reader(world, database, &side.access.reader_uri, &found);
}

/// Waits until the URI shows these rows, and the settings.
fn reader(world: &World, database: &Database, uri: &str, expected: &Rows) -> Rows {
    eventually(|| {
        let found = rows(world, uri)?;
        database.ledger.assert_attempted(uri, &found);
        expect!(
            found.is_superset(expected),
            "{uri} lacks the rows {:?}",
            expected - &found
        );
        settings(world, database, uri).map(|()| found)
    })
}

fn follower(world: &World, name: &str, database: &mut Database, is_relayed: bool) {
    let side = database.side(1 - database.primary).clone();
    if side.may_sleep {
        return;
    }
    let expected = if is_relayed {
        database.ledger.confirmed()
    } else {
        database.replicated.clone()
    };
    database.replicated = reader(world, database, &side.access.reader_uri, &expected);
    let answer = world.psql(&side.access.uri, "SELECT");
    assert!(
        answer.is_err(),
        "the follower of {name} admits clients of the writer"
    );
}

fn listed(world: &World, model: &Model, region: Region) {
    let expected = model
        .databases
        .iter()
        .filter(|(_, database)| database.sides[region].is_some());
    let expected = Vec::from_iter(expected.map(|(name, _)| name.as_str()));
    eventually(|| {
        let listed: Vec<api::Database> = world.ask(region, "database list")?;
        let names = Vec::from_iter(listed.iter().map(|database| database.name.as_str()));
        expect!(
            names == expected,
            "region {region} lists {names:?}, not {expected:?}"
        );
        Ok(())
    });
}

/// `doctor` reports each database that is in danger, with the remedy that the operator will apply. Without trouble, it reports no other.
fn doctor(world: &World, model: &Model, region: Region) {
    eventually(|| {
        let mut complaints = world.complaints(region)?;
        for (name, database) in &model.databases {
            let Some(side) = &database.sides[region] else {
                continue;
            };
            let about: Vec<_> = complaints
                .extract_if(.., |it| it.volume == Some(side.access.volume))
                .collect();
            let has_remedy = |words| {
                about
                    .iter()
                    .any(|it| it.remedy.as_ref().is_some_and(|text| text.contains(words)))
            };
            match expected_remedy(model, database, region) {
                Some(words) => expect!(
                    has_remedy(words),
                    "region {region} has no {words:?} for {name}: {about:#?}"
                ),
                None if model.trouble.is_some() || database.superseded.is_some() => {}
                None => expect!(about.is_empty(), "region {region} is not green: {about:#?}"),
            }
        }
        expect!(
            model.trouble.is_some() || complaints.is_empty(),
            "region {region} is not green: {complaints:#?}"
        );
        Ok(())
    });
}

/// Returns words of a remedy that `doctor` must give for the database, if it is in danger. Any remedy has the empty ones.
fn expected_remedy(model: &Model, database: &Database, region: Region) -> Option<&'static str> {
    let is_stranded = |rows: &Rows| !rows.is_subset(&database.ledger.confirmed());
    if database.missed_follower.is_some() {
        return Some("follower remove");
    }
    match model.trouble {
        Some(Trouble::Zone(hit, _)) => (hit == region).then_some(""),
        Some(Trouble::Supervisor(down)) => {
            (database.has_follower() && down != database.primary).then_some("")
        }
        Some(Trouble::Region(_) | Trouble::Link) => database.is_in_both_regions().then_some(""),
        None => {
            let is_read = database.sides.iter().flatten().all(|side| !side.may_sleep);
            let diverged = database
                .superseded
                .as_ref()
                .filter(|it| is_read && is_stranded(&it.stranded));
            diverged.map(|_| "follower rejoin")
        }
    }
}
