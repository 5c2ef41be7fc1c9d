//! The warnings for when the storage nodes are placed so that the loss of one zone would stop commits.

use std::collections::BTreeSet;

use client::SegmentStats;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use quorum::QuorumSet;
use types::AzName;

use crate::pg::report;

/// The zones that were last logged. At first the nodes count as well spread, which is not logged.
#[derive(Debug, Default)]
pub struct ZoneWatch {
    logged: BTreeSet<AzName>,
}

impl ZoneWatch {
    /// Logs each change of the zones that commits depend on.
    pub fn look(&mut self, quorum: &QuorumSet, stats: &[SegmentStats]) {
        let members = stats.iter().map(|segment| &segment.member);
        let needed: BTreeSet<AzName> = quorum.indispensable_zones(members).into_iter().cloned().collect();
        if needed == self.logged {
            return;
        }
        match needed.is_empty() {
            true => pgrx::log!("pg_quorum: commits survive the loss of any one zone again"),
            false => warn(&needed),
        }
        self.logged = needed;
    }
}

fn warn(zones: &BTreeSet<AzName>) {
    let names: Vec<String> = zones.iter().map(|zone| format!("\"{zone}\"")).collect();
    report::log(
        PgLogLevel::WARNING,
        PgSqlErrorCode::ERRCODE_WARNING,
        format!(
            "pg_quorum: the loss of zone {} would stop commits",
            names.join(" or ")
        ),
        |report| {
            report
                .set_detail("A commit needs four of the six storage nodes.")
                .set_hint("Place two storage nodes in each of three zones, and name the zones with the --az option of quorumd.")
        },
    );
}
