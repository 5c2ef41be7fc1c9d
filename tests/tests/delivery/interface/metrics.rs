//! The metrics of nodes, gateways and the operator, with their types and labels.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;

use pg_quorum_tests::service::TIMEOUT;
use pg_quorum_tests::wait_for;

use super::build::Build;
use super::listing::Listing;

/// The names, types and labels of the operator's metrics. It runs only in Kubernetes, so this suite cannot scrape it.
const OPERATOR: &[(&str, &str, &[&str])] = &[
    ("leader", "gauge", &[]),
    ("databases", "gauge", &["state"]),
    ("retained_databases", "gauge", &[]),
    ("reconcile_errors", "counter", &[]),
    ("database_ready", "gauge", &["database"]),
    ("database_applied", "gauge", &["database"]),
    ("database_connections", "gauge", &["database"]),
    ("database_storage_bytes", "gauge", &["database"]),
    ("database_awake_seconds", "counter", &["database"]),
    ("database_cpu_seconds", "counter", &["database"]),
    ("database_wakes", "counter", &["database"]),
    ("database_state", "gauge", &["database", "state"]),
    ("database_memory_bytes", "gauge", &["database"]),
    ("database_pending_restart", "gauge", &["database"]),
    ("database_wait_seconds", "counter", &["database", "type"]),
    ("database_cache_misses", "counter", &["database"]),
    ("database_events", "counter", &["database", "kind"]),
];

/// The metrics of all scrapes so far, by name.
#[derive(Default)]
pub struct Metrics(pub BTreeMap<String, Metric>);

#[derive(Default)]
pub struct Metric {
    pub kind: String,
    pub help: String,
    /// The labels by the name of the series, of which a histogram has three.
    pub labels: BTreeMap<String, BTreeSet<String>>,
}

/// Returns the body of a successful response.
pub fn http_get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}

impl Metrics {
    /// Waits for a scrape that has a sample of this metric, and adds all of its metrics.
    pub fn collect(&mut self, address: &str, awaited: &str) {
        let mut text = String::new();
        wait_for(&format!("{address} reports {awaited}"), TIMEOUT, || {
            text = http_get(address, "/metrics").unwrap_or_default();
            text.lines().any(|line| line.starts_with(awaited))
        });
        for family in text.split("# HELP ").skip(1) {
            let mut lines = family.lines();
            let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
            let metric = self.0.entry(name.to_owned()).or_default();
            metric.help = help.to_owned();
            metric.kind = lines.next().unwrap().rsplit(' ').next().unwrap().to_owned();
            for (series, labels) in lines.filter_map(|line| line.split_once('{')) {
                let labels = labels
                    .split("\",")
                    .filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()));
                metric.labels.entry(series.to_owned()).or_default().extend(labels);
            }
        }
    }

    /// Adds the metrics that the operator's source registers, with their help.
    pub fn read_operator(&mut self, build: &Build) {
        let read = |path| std::fs::read_to_string(build.source.join(path));
        self.read_source("operator", &read("crates/operator/src/monitoring.rs").unwrap());
        // Both programs have these, from 0.3.0 on.
        if let Ok(shared) = read("crates/supervisor/src/service/metrics.rs") {
            self.read_source("operator", &shared);
            self.read_source("supervisor", &shared);
        }
    }

    fn read_source(&mut self, program: &str, source: &str) {
        for statement in source
            .split(";\n")
            .filter(|text| text.contains(".register(") || text.contains(" add("))
        {
            let [_, name, _, help, ..] = Vec::from_iter(statement.split('"'))[..] else {
                continue;
            };
            let known = OPERATOR.iter().find(|(known, ..)| *known == name);
            let &(_, kind, labels) = known.unwrap_or_else(|| panic!("add the metric {name} to OPERATOR"));
            let suffix = if kind == "counter" { "_total" } else { "" };
            let name = format!("pg_quorum_{program}_{name}{suffix}");
            let metric = Metric {
                kind: kind.to_owned(),
                help: help.to_owned(),
                labels: [(name.clone(), labels.iter().map(ToString::to_string).collect())].into(),
            };
            self.0.insert(name, metric);
        }
    }

    pub fn list(&self, listing: &mut Listing) {
        listing.add("route GET /metrics".to_owned());
        for (name, metric) in &self.0 {
            listing.add(format!("metric {name}: {}", metric.kind));
            for (series, labels) in &metric.labels {
                labels
                    .iter()
                    .for_each(|label| listing.add(format!("metric {series}{{{label}}}")));
            }
        }
    }
}
