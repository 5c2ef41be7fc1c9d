//! Draws the plot of docs/reference/performance.md from a recorded run: TPC-B on the disk, by number of clients.

use std::path::Path;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use super::time_chart::time_chart;

const PLOT_TITLE: &str = "TPC-B, disk: scaling";
/// The curve, the label and the color of each bar of a group.
const PEERS: [(&str, &str, &str); 4] = [
    ("stock", "one stock server", "#999999"),
    ("pg_quorum", "pg_quorum", "#0072b2"),
    ("receivers", "six WAL receivers", "#e69f00"),
    ("standbys", "six hot standbys", "#009e73"),
];
const WIDTH: f64 = 840.0;
const HEIGHT: f64 = 360.0;
const MARGIN: f64 = 20.0;
const BASELINE: f64 = 325.0;
const HIGHEST_BAR: f64 = 235.0;
const LEGEND_STEP: f64 = 170.0;

/// Returns the SVG for a file that `cargo xtask bench --json` has written: TPC-B by number of clients, or else its curves over time.
///
/// # Errors
/// The file cannot be read, or lacks a curve.
pub fn plot(run: &Path) -> Result<String> {
    let read = || {
        let text = std::fs::read_to_string(run)?;
        let lines: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        match read_curves(&lines) {
            Ok(curves) => Ok(bar_chart(&curves)),
            Err(error) => time_chart(&lines)?.ok_or(error),
        }
    };
    read().with_context(|| format!("read {}", run.display()))
}

fn bar_chart(curves: &[Vec<(f64, f64)>]) -> String {
    let highest_tps = curves.iter().flatten().map(|(_, tps)| *tps).fold(1.0, f64::max);
    let group_width = (WIDTH - 2.0 * MARGIN) / curves[0].len() as f64;
    let bar_width = (group_width / (PEERS.len() as f64 + 0.6)).floor();
    let center = |group: usize| MARGIN + group_width * (group as f64 + 0.5);
    let mut shapes = vec![
        text(
            (MARGIN, 26.0),
            16,
            "start",
            "pgbench TPC-B, transactions per second",
        ),
        rectangle((MARGIN, BASELINE), (WIDTH - 2.0 * MARGIN, 1.0), "black"),
    ];
    for (group, (clients, _)) in curves[0].iter().enumerate() {
        let label = format!("{clients} client{}", if *clients > 1.0 { "s" } else { "" });
        shapes.push(text((center(group), BASELINE + 22.0), 13, "middle", &label));
    }
    for (index, ((_, label, color), curve)) in PEERS.iter().zip(curves).enumerate() {
        let legend = MARGIN + LEGEND_STEP * index as f64;
        shapes.push(rectangle((legend, 42.0), (12.0, 12.0), color));
        shapes.push(text((legend + 18.0, 53.0), 13, "start", label));
        for (group, (_, tps)) in curve.iter().enumerate() {
            let x = center(group) + bar_width * (index as f64 - PEERS.len() as f64 / 2.0);
            let top = BASELINE - (HIGHEST_BAR * tps / highest_tps).round();
            shapes.push(rectangle(
                (x + 1.0, top),
                (bar_width - 2.0, BASELINE - top),
                color,
            ));
            shapes.push(text(
                (x + bar_width / 2.0, top - 5.0),
                11,
                "middle",
                &format!("{tps:.0}"),
            ));
        }
    }
    svg((WIDTH, HEIGHT), &shapes)
}

pub(super) fn svg((width, height): (f64, f64), shapes: &[String]) -> String {
    let size = format!(r#"width="{width}" height="{height}" viewBox="0 0 {width} {height}""#);
    let start = format!(r#"<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif">"#);
    let background = rectangle((0.0, 0.0), (width, height), "white");
    format!("{start}\n{background}\n{}\n</svg>\n", shapes.join("\n"))
}

/// Returns the numbers of clients and their rates, for each of [`PEERS`].
fn read_curves(lines: &[Value]) -> Result<Vec<Vec<(f64, f64)>>> {
    let curve = |(peer, ..): (&str, &str, &str)| {
        let line = lines
            .iter()
            .find(|line| line["plot"]["title"] == PLOT_TITLE && line["curve"] == peer)
            .with_context(|| format!("no curve of {peer}: expected the benchmark commit with all peers"))?;
        Ok(Vec::deserialize(&line["points"])?)
    };
    PEERS.into_iter().map(curve).collect()
}

pub(super) fn rectangle((x, y): (f64, f64), (width, height): (f64, f64), color: &str) -> String {
    format!(r#"<rect x="{x:.0}" y="{y:.0}" width="{width:.0}" height="{height:.0}" fill="{color}"/>"#)
}

pub(super) fn text((x, y): (f64, f64), size: u32, anchor: &str, content: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y:.0}" font-size="{size}" text-anchor="{anchor}">{content}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manuals_plots_show_the_recorded_runs() {
        let directory = deployment::workspace_root().join("docs/benchmarks");
        for (run, picture) in [("all.jsonl", "tpc-b.svg"), ("hour.jsonl", "hour.svg")] {
            let shown = std::fs::read_to_string(directory.join(picture)).unwrap();
            assert_eq!(plot(&directory.join(run)).unwrap(), shown);
        }
    }
}
