//! The commands that show what a database is doing, and what has happened to it. None of them wakes it.

use std::collections::BTreeMap;

use anyhow::Result;
use api::{DatabaseName, Event, Insight, Interrupt, LoadSample, Method, Parameter, Statement};
use clap::{Subcommand, value_parser};

use super::flags::Named;
use super::requests::{Session, path};
use super::text::{or_dash, timestamp, word};
use crate::output::table;

const MAX_WAITS: usize = 8;
const MAX_STATEMENTS: usize = 10;
const QUERY_CHARACTERS: usize = 100;

#[derive(Subcommand, Debug)]
pub enum Look {
    /// Show a database's load by wait event, its heaviest statements, and who blocks whom
    Top {
        /// The database
        name: DatabaseName,
        /// The time before its last work
        #[arg(long, default_value_t = Insight::DEFAULT_MINUTES, value_parser = value_parser!(u32).range(1..=i64::from(Insight::MAX_MINUTES)))]
        minutes: u32,
    },
    /// End a session that `top` lists
    Terminate {
        /// The database
        name: DatabaseName,
        /// The session's process ID
        pid: u32,
        /// The session's compute [default: the writer]
        #[arg(long)]
        compute: Option<String>,
        /// Only cancel its running statement
        #[arg(long)]
        statement: bool,
    },
    /// List a database's wakes, failovers, crashes, changes and operations, with their causes
    Events {
        /// The database
        name: DatabaseName,
        /// The number of events
        #[arg(long, short = 'n', default_value_t = 50, value_parser = value_parser!(u32).range(1..))]
        lines: u32,
    },
    /// List the parameters of a database that differ from PostgreSQL's defaults
    Parameters(Named),
}

impl Session {
    pub(super) async fn look(&self, command: &Look) -> Result<()> {
        let client = &self.client;
        match command {
            Look::Top { name, minutes } => {
                let route = path(name, &format!("/insight?minutes={minutes}"));
                self.print(client.call(Method::GET, &route).await?, top)
            }
            Look::Terminate {
                name,
                pid,
                compute,
                statement,
            } => {
                let body = Interrupt {
                    compute: compute.clone(),
                    pid: *pid,
                    since: None,
                    keeps_session: *statement,
                };
                client
                    .send::<()>(Method::POST, &path(name, "/interruptions"), &body)
                    .await?;
                let what = if *statement {
                    "Canceled the statement of"
                } else {
                    "Ended"
                };
                self.print(serde_json::json!({ "interrupted": pid }), |_| {
                    format!("{what} session {pid}.\n")
                })
            }
            Look::Events { name, lines } => {
                let mut all: Vec<Event> = client.call(Method::GET, &path(name, "/events")).await?;
                self.print(all.split_off(all.len().saturating_sub(*lines as usize)), |last| {
                    events(last)
                })
            }
            Look::Parameters(Named { name }) => {
                let all: Vec<Parameter> = client.call(Method::GET, &path(name, "/parameters")).await?;
                self.print(all, |all| parameters(all))
            }
        }
    }
}

/// Keeps a client's text from passing for further rows.
fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn query(text: Option<&String>) -> String {
    let text = text.map_or_else(|| "(needs the role operate)".to_owned(), |text| one_line(text));
    match text.char_indices().nth(QUERY_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn top(insight: &Insight) -> String {
    let mut sections = vec![load(&insight.load)];
    sections.extend((!insight.statements.is_empty()).then(|| statements(&insight.statements)));
    sections.extend((!insight.sessions.is_empty()).then(|| sessions(&insight.sessions)));
    sections.extend(
        insight
            .notes
            .iter()
            .map(|note| format!("Note: {}.\n", one_line(note))),
    );
    sections.join("\n")
}

fn load(samples: &[LoadSample]) -> String {
    let Some(last) = samples.last() else {
        return "No work has been seen since the supervisor's start.\n".to_owned();
    };
    let (seconds, mut sums) = (
        samples.iter().map(|it| it.seconds).sum::<f64>(),
        BTreeMap::<_, f64>::new(),
    );
    for sample in samples {
        sample
            .waits
            .iter()
            .for_each(|(wait, mean)| *sums.entry(wait).or_default() += mean * sample.seconds);
    }
    let (total, mut waits) = (sums.values().sum::<f64>(), Vec::from_iter(sums));
    waits.sort_by(|one, other| other.1.total_cmp(&one.1));
    let row = |&(wait, sum): &(&String, f64)| {
        let now = last.waits.get(wait).copied().unwrap_or_default();
        vec![
            one_line(wait),
            format!("{:.2}", sum / seconds),
            format!("{:.0} %", 100.0 * sum / total),
            format!("{now:.1}"),
        ]
    };
    let rows = Vec::from_iter(waits.iter().take(MAX_WAITS).map(row));
    let [hits, misses] = [|it: &LoadSample| it.cache_hits, |it: &LoadSample| it.cache_misses]
        .map(|count| samples.iter().map(count).sum::<u64>());
    let summary = format!(
        "In {seconds} s of use until {}, {hits} pages came from the local cache, and {misses} from the storage nodes.\n",
        timestamp(last.time_ms)
    );
    match rows.is_empty() {
        true => summary,
        false => summary + "\n" + &table(&["WAIT EVENT", "SESSIONS", "SHARE", "LAST"], &rows),
    }
}

fn statements(all: &[Statement]) -> String {
    let all = &all[..all.len().min(MAX_STATEMENTS)];
    let row = |(number, it): (u32, &Statement)| {
        let mean = |sum: f64| format!("{:.1}", sum / it.calls as f64);
        vec![
            number.to_string(),
            format!("{:.0}", it.total_ms),
            it.calls.to_string(),
            mean(it.total_ms),
            mean(it.rows as f64),
            mean(it.pages as f64),
            one_line(&it.dbname),
            query(it.query.as_ref()),
        ]
    };
    let header = [
        "#",
        "TOTAL MS",
        "CALLS",
        "MS/CALL",
        "ROWS/CALL",
        "PAGES/CALL",
        "DBNAME",
        "STATEMENT",
    ];
    let hints = (1..)
        .zip(all)
        .filter_map(|(number, it)| Some(format!("Statement {number}: {}.\n", it.hint.as_ref()?)));
    table(&header, &Vec::from_iter((1..).zip(all).map(row))) + &String::from_iter(hints)
}

fn sessions(all: &[api::Session]) -> String {
    let row = |it: &api::Session| {
        let blockers = Vec::from_iter(it.blocked_by.iter().map(u32::to_string));
        vec![
            it.compute.clone(),
            it.pid.to_string(),
            or_dash((!blockers.is_empty()).then(|| blockers.join(","))),
            one_line(&it.role),
            one_line(it.wait.as_ref().unwrap_or(&it.state)),
            or_dash(it.transaction_ms.map(|age| format!("{:.1} s", age / 1000.0))),
            query(it.query.as_ref()),
        ]
    };
    let header = [
        "COMPUTE",
        "PID",
        "BLOCKED BY",
        "ROLE",
        "STATE",
        "TRANSACTION",
        "STATEMENT",
    ];
    table(&header, &Vec::from_iter(all.iter().map(row)))
}

fn events(all: &[Event]) -> String {
    if all.is_empty() {
        return "This supervisor has seen no event of the database.\n".to_owned();
    }
    let row = |it: &Event| {
        vec![
            timestamp(it.time_ms).to_string(),
            word(it.kind),
            one_line(&it.message),
        ]
    };
    table(&["TIME", "KIND", "EVENT"], &Vec::from_iter(all.iter().map(row)))
}

fn parameters(all: &[Parameter]) -> String {
    let row = |it: &Parameter| {
        let running = it
            .running_value
            .as_ref()
            .map(|value| format!(" ({value} until a restart)"));
        vec![
            it.name.clone(),
            word(it.source),
            or_dash(it.value.as_ref()) + &running.unwrap_or_default(),
        ]
    };
    table(&["NAME", "SOURCE", "VALUE"], &Vec::from_iter(all.iter().map(row)))
}
