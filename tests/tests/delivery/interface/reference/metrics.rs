//! The page of metrics.

use std::collections::BTreeSet;

use super::page::{Page, code, code_list, sentence};
use crate::interface::metrics::Metrics;

pub fn metrics(metrics: &Metrics) -> Page {
    let mut page = Page::new(
        "metrics",
        "Metrics",
        "running nodes, a gateway and the source of supervisor and operator",
    );
    page.add(
        "`quorumd`, `quorum-gateway` and `quorum-supervisor` serve `/metrics` for Prometheus at the address of `--metrics`. Only open segments have\n\
         metrics of their own. The operator serves `/metrics`, `/healthz` and `/readyz` on port 7181.",
    );
    let mut sections = [
        "Nodes",
        "Segments",
        "Archives",
        "Replicas",
        "Followers",
        "Gateways",
        "Supervisor",
        "Operator",
    ]
    .map(|title| (title, Vec::new()));
    for (name, metric) in &metrics.0 {
        let labels = BTreeSet::from_iter(metric.labels.values().flatten().map(String::as_str));
        let section = match name.trim_start_matches("pg_quorum_").split('_').next() {
            Some("archive" | "archived") => "Archives",
            Some("replica") => "Replicas",
            Some("follower") => "Followers",
            Some("gateway") => "Gateways",
            Some("supervisor") => "Supervisor",
            Some("operator") => "Operator",
            _ if labels.contains("segment") => "Segments",
            _ => "Nodes",
        };
        assert!(
            matches!(section, "Gateways" | "Supervisor" | "Operator") || labels.contains("node"),
            "wait for a sample of {name}, which shows its labels"
        );
        let (_, rows) = sections.iter_mut().find(|(title, _)| *title == section).unwrap();
        rows.push([
            code(name),
            metric.kind.clone(),
            code_list(labels),
            sentence(&metric.help),
        ]);
    }
    for (title, rows) in sections {
        page.add(format!("## {title}"));
        page.table(["metric", "type", "labels", "description"], rows);
    }
    page
}
