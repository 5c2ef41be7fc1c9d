//! Looks at what the server is doing, when the supervisor asks. The supervisor keeps the history.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Result, ensure};
use api::{Interrupt, Problem, Statement};
use postgres_protocol::escape::escape_literal;
use serde::Deserialize;

use super::session::{Clients, Session};
use crate::cache::databases_with_unlogged_rows;
use crate::jobs::messages::{Observation, Wanted};

const MAX_STATEMENTS: usize = 20;
const MAX_QUERY_BYTES: usize = 1000;
const NOT_LOADED: &str = "the statements are unknown: add pg_stat_statements to shared_preload_libraries";

const WAITS: &str = "
    SELECT coalesce(wait_event_type || ':' || wait_event, 'CPU'), count(*) FROM pg_stat_get_activity(NULL)
    WHERE state IN ('active', 'fastpath function call') AND backend_type <> 'walsender' GROUP BY 1";
const SINCE: &str = "extract(epoch FROM coalesce(xact_start, state_change))::text";
/// `pg_blocking_pids` stops all locking for a moment, so only this many sessions are asked for their blockers.
const MAX_SESSIONS: usize = 100;

/// An entry of `pg_quorum.statements`. A statement has one for each role.
#[derive(Clone, Default, Deserialize)]
struct Totals {
    database: u32,
    id: i64,
    query: String,
    calls: u64,
    total_ms: f64,
    rows: u64,
    pages_hit: u64,
    pages_read: u64,
    temporary_pages: u64,
}

/// The counters as of the last observation.
#[derive(Default)]
pub struct Baseline {
    cache: (u64, u64),
    /// By database and ID, without their texts. `pg_stat_statements` may have begun with those of an earlier run.
    statements: Option<HashMap<(u32, i64), Totals>>,
}

/// A counter that has fallen has begun again.
fn growth(now: u64, before: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

impl Baseline {
    pub async fn observe(
        &mut self,
        session: &Session,
        clients: &Clients,
        wanted: Wanted,
        pending: &[String],
    ) -> Result<Observation> {
        let mut observation = Observation::default();
        for [wait, count] in session.rows(WAITS).await? {
            observation.waits.insert(wait, count.parse()?);
        }
        if wanted.sessions {
            observation.sessions = sessions(session).await?;
        }
        if wanted.restart {
            observation.has_unlogged_rows = !tokio::task::spawn_blocking(databases_with_unlogged_rows)
                .await?
                .is_empty();
            for name in pending {
                let value = session
                    .value(&format!("SELECT current_setting({})", escape_literal(name)))
                    .await?;
                observation.running_values.insert(name.clone(), value);
            }
        }
        if wanted.statements {
            match self.statements(session).await {
                Ok(Some(statements)) => observation.statements = statements,
                Ok(None) => observation.notes.push(NOT_LOADED.to_owned()),
                Err(error) => observation
                    .notes
                    .push(format!("cannot read pg_stat_statements: {error:#}")),
            }
        }
        let (hits, misses) = std::mem::replace(&mut self.cache, (clients.cache_hits, clients.cache_misses));
        (observation.cache_hits, observation.cache_misses) = (
            growth(clients.cache_hits, hits),
            growth(clients.cache_misses, misses),
        );
        Ok(observation)
    }

    async fn statements(&mut self, session: &Session) -> Result<Option<Vec<Statement>>> {
        let Some(entries) = session
            .json::<Option<Vec<Totals>>>("current_setting('pg_quorum.statements')")
            .await?
        else {
            return Ok(None);
        };
        let names = session
            .json("SELECT json_object_agg(oid, datname) FROM pg_database")
            .await?;
        Ok(Some(self.advance(entries, &names)))
    }

    /// Returns the heaviest of what has been added since the last call.
    fn advance(&mut self, entries: Vec<Totals>, names: &BTreeMap<u32, String>) -> Vec<Statement> {
        let mut all = HashMap::<_, Totals>::new();
        for entry in entries {
            let sum = all.entry((entry.database, entry.id)).or_default();
            *sum = Totals {
                calls: sum.calls + entry.calls,
                total_ms: sum.total_ms + entry.total_ms,
                rows: sum.rows + entry.rows,
                pages_hit: sum.pages_hit + entry.pages_hit,
                pages_read: sum.pages_read + entry.pages_read,
                temporary_pages: sum.temporary_pages + entry.temporary_pages,
                ..entry
            };
        }
        let (mut added, none) = (Vec::new(), Totals::default());
        for (key, now) in &mut all {
            let query = std::mem::take(&mut now.query);
            let Some(earlier) = &self.statements else { continue };
            let before = earlier
                .get(key)
                .filter(|before| before.calls <= now.calls)
                .unwrap_or(&none);
            let pages_read = growth(now.pages_read, before.pages_read);
            added.extend((now.calls > before.calls).then(|| Statement {
                id: now.id.to_string(),
                dbname: names.get(&now.database).cloned().unwrap_or_default(),
                query: Some(query),
                calls: now.calls - before.calls,
                total_ms: (now.total_ms - before.total_ms).max(0.0),
                rows: growth(now.rows, before.rows),
                pages: growth(now.pages_hit, before.pages_hit) + pages_read,
                pages_read,
                temporary_pages: growth(now.temporary_pages, before.temporary_pages),
                hint: None,
            }));
        }
        self.statements = Some(all);
        added.sort_by(|one, other| other.total_ms.total_cmp(&one.total_ms));
        added.truncate(MAX_STATEMENTS);
        added
    }
}

async fn sessions(session: &Session) -> Result<Vec<api::Session>> {
    let query = format!(
        "WITH waiting AS MATERIALIZED (
             SELECT pid, pg_blocking_pids(pid) AS blockers
             FROM (SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' ORDER BY xact_start LIMIT {MAX_SESSIONS}) AS oldest),
         listed AS (
             SELECT pid, coalesce(usename, '') AS role, coalesce(datname, '') AS dbname, application_name AS application,
                    host(client_addr) AS client, coalesce(state, backend_type) AS state, query, {SINCE} AS since,
                    CASE WHEN state = 'active' THEN wait_event_type || ':' || wait_event END AS wait,
                    extract(epoch FROM clock_timestamp() - xact_start) * 1000 AS transaction_ms,
                    coalesce(blockers, '{{}}')::int8[] AS blocked_by
             FROM pg_stat_activity a LEFT JOIN waiting USING (pid),
                  LATERAL (SELECT EXISTS (SELECT FROM waiting WHERE a.pid = ANY (blockers))) AS role (is_blocker)
             WHERE state_change IS NOT NULL AND (is_blocker OR xact_start IS NOT NULL AND leader_pid IS NULL AND backend_type <> 'walsender')
             ORDER BY is_blocker DESC, blockers IS NOT NULL, xact_start LIMIT {MAX_SESSIONS})
         SELECT coalesce(json_agg(listed), '[]') FROM listed"
    );
    let mut sessions: Vec<api::Session> = session.json(&query).await?;
    for query in sessions.iter_mut().filter_map(|session| session.query.as_mut()) {
        query.truncate(query.floor_char_boundary(MAX_QUERY_BYTES));
    }
    Ok(sessions)
}

/// Spares the agent, the replicas' connections and the server's own processes.
pub async fn interrupt(session: &Session, request: &Interrupt) -> Result<()> {
    let Interrupt {
        pid,
        since,
        keeps_session,
        ..
    } = request;
    let function = if *keeps_session {
        "pg_cancel_backend"
    } else {
        "pg_terminate_backend"
    };
    let is_same = since.as_ref().map_or_else(
        || "true".to_owned(),
        |it| format!("{SINCE} = {}", escape_literal(&it.replace('\0', ""))),
    );
    let query = format!(
        "SELECT CASE WHEN {keeps_session} AND state LIKE 'idle%' THEN 'idle' WHEN {is_same} THEN {function}(pid)::text END FROM pg_stat_activity
         WHERE pid = {pid} AND pid <> pg_backend_pid() AND datid IS NOT NULL AND backend_type !~ '^pg_quorum '"
    );
    let outcome = session.first(&query).await?;
    ensure!(
        outcome.is_some(),
        Problem::not_found(format!("this compute has no session with the process ID {pid}"))
    );
    ensure!(
        outcome.as_deref() != Some("idle"),
        Problem::conflict(format!("session {pid} runs no statement: end it instead"))
    );
    ensure!(
        outcome.as_deref() == Some("true"),
        Problem::conflict(format!("session {pid} has moved on since it was listed"))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_calls_count_also_after_a_reset() {
        let mut baseline = Baseline::default();
        let mut calls = |counts: &[(i64, u64)]| {
            let entry = |&(id, calls): &(i64, u64)| Totals {
                id,
                calls,
                total_ms: calls as f64,
                ..Totals::default()
            };
            let added = baseline.advance(counts.iter().map(entry).collect(), &BTreeMap::new());
            Vec::from_iter(added.iter().map(|it| format!("{}: {}", it.id, it.calls)))
        };
        assert!(calls(&[(1, 100)]).is_empty());
        assert_eq!(calls(&[(1, 103), (2, 4), (2, 5)]), ["2: 9", "1: 3"]);
        assert_eq!(calls(&[(1, 2), (2, 9)]), ["1: 2"]);
    }
}
