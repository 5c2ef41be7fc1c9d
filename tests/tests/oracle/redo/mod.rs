//! The oracle of redo: PostgreSQL itself.
//!
//! With `wal_consistency_checking = all`, a stock server attaches to each record the image of each page that it
//! changed. The test takes these images away, replays the whole WAL from a copy of the data directory, and compares
//! each page with its image after each record, under PostgreSQL's own masks. Finally, it compares every page, unmasked,
//! with the files of a stock standby that replayed the same WAL. That covers what masks hide (LSNs, hints), what has no
//! image (the visibility map's implied changes), and transaction state.
//!
//! The server runs PostgreSQL's own regression tests, and a workload designed to produce every kind of record. The share
//! (`PG_QUORUM_TEST_SHARE=1`) has only one run of that workload, with checksums.

mod files;
mod map_forms;
mod replay;
mod report;
mod seeds;
mod servers;
mod steps;
mod workload;
mod wrong_redo;

use std::time::Instant;

use deployment::{Settings, workspace_root};
use pg_quorum_tests::volume::Volume;
use pg_quorum_tests::wal_files::WalFiles;
use pg_quorum_tests::{is_full, is_share};
use types::PgMajor;
use wal::RedoContext;

use files::FinalComparison;
use replay::{Fault, Log, Replay};
use report::{Coverage, Source};
use seeds::Seeds;
use servers::Servers;
use wrong_redo::WrongRedo;

/// How many differences of a run to show.
const SHOWN_MISMATCHES: usize = 40;

/// The complete log of a primary, and the results of its two replays: by a stock standby and by our redo.
struct Run {
    servers: Servers,
    log: Log,
    standby: Volume,
    replay: Replay,
    has_checksums: bool,
}

impl Run {
    /// Runs `work`, which ends with a stop, on a new server. Then replays the server's log twice at the same time.
    fn new(name: &str, initdb: &[&str], settings: &Settings, work: impl FnOnce(&Servers)) -> Run {
        let begin = Instant::now();
        let servers = Servers::start(name, initdb, settings);
        work(&servers);
        let written = begin.elapsed().as_secs();
        let standby = servers.hand_over();
        let (facts, start) = servers.facts();
        let log = Log {
            files: WalFiles {
                pg_wal: standby.pg_wal(),
                facts,
                start,
            },
            ctx: RedoContext {
                hint_bits_logged: facts.data_checksums,
                track_commit_timestamp: true,
            },
            steps: servers.steps(),
        };
        let replay = std::thread::scope(|scope| {
            scope.spawn(|| standby.replay());
            Replay::run(Volume::load(servers.base()), &log, None)
        });
        println!(
            "{name}: {written} s to write {} MB of WAL, {} s to replay it",
            replay.wal_bytes / 1_000_000,
            begin.elapsed().as_secs() - written
        );
        Run {
            standby: Volume::load(standby.pgdata()),
            servers,
            log,
            replay,
            has_checksums: facts.data_checksums,
        }
    }

    fn compare(&self, replay: &Replay) -> FinalComparison {
        files::compare(replay, &self.standby, self.has_checksums)
    }

    /// Runs PostgreSQL's own regression tests, with autovacuum.
    fn of_core_regression(name: &str, initdb: &[&str], settings: &Settings) -> Run {
        Run::new(name, initdb, settings, |servers| {
            println!("{name}: {} scripts", servers.core_regression());
            servers.stop();
        })
    }

    /// Returns the outcome of a replay in which redo makes a mistake.
    fn with_fault(&self, redo: WrongRedo, masks_hide_special_space: bool) -> (Replay, FinalComparison) {
        let fault = Fault {
            redo,
            masks_hide_special_space,
        };
        let replay = Replay::run(Volume::load(self.servers.base()), &self.log, Some(fault));
        assert!(!replay.spoiled.is_empty(), "{redo:?}: there was an opportunity");
        let comparison = self.compare(&replay);
        (replay, comparison)
    }

    /// Checks that the mistake is noticed as soon as it is made.
    fn assert_found_at_the_record(&self, redo: WrongRedo) {
        let (replay, _) = self.with_fault(redo, false);
        let found = replay.mismatches.first().expect("a mismatch");
        assert!(replay.spoiled.contains(&found.key), "{redo:?}: {found}");
        assert!(redo.explains(found), "{redo:?}: {found}");
    }

    /// Checks that masks hide the mistake from the comparisons after each record, and that the comparison with the
    /// standby's files finds it and nothing else.
    fn assert_found_in_the_end(&self, redo: WrongRedo, masks_hide_special_space: bool) {
        let (replay, comparison) = self.with_fault(redo, masks_hide_special_space);
        if let Some(found) = replay.mismatches.first() {
            panic!("{redo:?}: masks do not hide it: {found}");
        }
        assert!(!comparison.mismatches.is_empty(), "{redo:?}: not found");
        for found in &comparison.mismatches {
            assert!(replay.spoiled.contains(&found.key), "{redo:?}: {found}");
            assert!(redo.explains(found), "{redo:?}: {found}");
        }
    }
}

#[test]
fn redo_that_is_wrong_on_purpose_is_noticed() {
    let run = Run::new("redo-wrong", &[], &workload::settings(), workload::run_quick);
    assert_eq!(run.replay.mismatches, []);
    assert_eq!(run.compare(&run.replay).mismatches, []);
    run.assert_found_at_the_record(WrongRedo::TupleByte);
    run.assert_found_in_the_end(WrongRedo::PageLsn, false);
    run.assert_found_in_the_end(WrongRedo::PruneXid, false);
    run.assert_found_in_the_end(WrongRedo::VisibilityMapBit, false);
    run.assert_found_in_the_end(WrongRedo::BtreeCycleId, false);
    run.assert_found_in_the_end(WrongRedo::GistNsn, false);
    run.assert_found_at_the_record(WrongRedo::SpecialSpace);
    // Even if a mask hides too much, the mistake is found in the end.
    run.assert_found_in_the_end(WrongRedo::SpecialSpace, true);
}

#[test]
fn replayed_pages_are_those_of_a_stock_server() {
    // Without full-page images, every page comes from redo.
    let bare = Settings::default()
        .with("wal_level", "logical")
        .with("full_page_writes", "off");
    // With them, and with checkpoints and hint bits, it is as in production.
    let images = Settings::default()
        .with("full_page_writes", "on")
        .with("checkpoint_timeout", "30s");
    let checksums = "--data-checksums";
    let mut coverage = Coverage::default();
    let mut check = |source, run: Run| {
        let comparison = run.compare(&run.replay);
        let mismatches = coverage.add(source, &run.replay, &comparison);
        for mismatch in mismatches.iter().take(SHOWN_MISMATCHES) {
            eprintln!("{mismatch}");
        }
        // A panic here keeps the run's directory for inspection.
        assert!(mismatches.is_empty(), "{} differences", mismatches.len());
    };
    let settings = workload::settings();
    if is_share() {
        check(
            Source::Workload,
            Run::new("redo-share", &[checksums], &settings, workload::run),
        );
    } else {
        check(
            Source::Workload,
            Run::new("redo-workload", &[], &settings, workload::run_with_deep_tree),
        );
        let work = if is_full() {
            workload::run_with_deep_tree
        } else {
            workload::run
        };
        check(
            Source::Workload,
            Run::new(
                "redo-workload-images",
                &[checksums, "--wal-segsize=1"],
                &settings.and(&images),
                work,
            ),
        );
        check(
            Source::CoreRegression,
            Run::of_core_regression("redo-regression", &[], &bare),
        );
    }
    // The workload has made every kind of record with images and checksums, and this run takes as long as all others.
    if is_full() {
        check(
            Source::CoreRegression,
            Run::of_core_regression("redo-regression-images", &[checksums], &images),
        );
    }
    println!("{coverage}");
    assert_eq!(
        coverage.never_seen(),
        [""; 0],
        "kinds of records that nothing made"
    );
}

/// Not a test: writes the seeds for the fuzzers.
#[test]
#[ignore = "writes fuzz/seeds; cargo xtask fuzz --new-seeds runs it"]
fn new_seeds_for_the_fuzzers() {
    let checksums = ["--data-checksums"];
    // With wal_level = logical, the records of updates contain whole tuples.
    let replica = workload::settings().with("wal_level", "replica");
    let all = Servers::start("redo-seeds", &checksums, &workload::settings());
    workload::run_with_deep_tree(&all);
    let heap = Servers::start("redo-seeds-replica", &checksums, &replica);
    workload::run_quick(&heap);
    let log = |servers: &Servers| {
        let (facts, start) = servers.facts();
        let log = Log {
            files: WalFiles {
                pg_wal: servers.hand_over().pg_wal(),
                facts,
                start,
            },
            ctx: RedoContext {
                hint_bits_logged: facts.data_checksums,
                track_commit_timestamp: true,
            },
            steps: servers.steps(),
        };
        (servers.base().to_owned(), log)
    };
    let seeds = Seeds::collect(&[log(&all), log(&heap)]);
    let major = all.primary.binaries.major;
    if major != PgMajor::ALL[0] {
        return seeds.write_changed(&workspace_root().join("fuzz/seeds"), major);
    }
    let control_file = all.base().join("global/pg_control");
    seeds.write(&workspace_root().join("fuzz/seeds"), &control_file);
}
