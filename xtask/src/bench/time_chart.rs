//! Draws the curves of a recorded run over time, one panel for each.

use anyhow::Result;
use serde::Deserialize;
use serde_json::Value;

use super::bar_chart::{rectangle, svg, text};

const COLUMNS: usize = 2;
const PANEL: (f64, f64) = (420.0, 200.0);
/// The corner of a curve's area within its panel, and its size.
const ORIGIN: (f64, f64) = (60.0, 170.0);
const AREA: (f64, f64) = (335.0, 130.0);

/// Returns the SVG for the curves whose x is in seconds, if there are any.
pub(super) fn time_chart(lines: &[Value]) -> Result<Option<String>> {
    let is_timed = |line: &&Value| line["plot"]["x"] == "seconds" && line["curve"] == "pg_quorum";
    let (mut shapes, mut height) = (Vec::new(), 0.0);
    for (index, line) in lines.iter().filter(is_timed).enumerate() {
        let corner = (
            PANEL.0 * (index % COLUMNS) as f64,
            PANEL.1 * (index / COLUMNS) as f64,
        );
        let word = |key| line["plot"][key].as_str().unwrap_or_default();
        let title = format!("{}, {}", word("title"), word("y"));
        shapes.extend(panel(corner, &title, &Vec::deserialize(&line["points"])?));
        height = corner.1 + PANEL.1;
    }
    Ok((!shapes.is_empty()).then(|| svg((PANEL.0 * COLUMNS as f64, height), &shapes)))
}

fn panel(corner: (f64, f64), title: &str, points: &[(f64, f64)]) -> Vec<String> {
    let (left, bottom) = (corner.0 + ORIGIN.0, corner.1 + ORIGIN.1);
    let (seconds, highest) = points
        .iter()
        .fold((1.0, 1.0), |(x, y), point| (point.0.max(x), point.1.max(y)));
    let place = |(x, y): &(f64, f64)| {
        format!(
            "{:.1},{:.1}",
            left + AREA.0 * x / seconds,
            bottom - AREA.1 * y / highest
        )
    };
    let path = Vec::from_iter(points.iter().map(place)).join(" ");
    let minutes = format!("{:.0} minutes", seconds / 60.0);
    vec![
        text((corner.0 + 20.0, corner.1 + 24.0), 13, "start", title),
        rectangle((left, bottom), (AREA.0, 1.0), "black"),
        rectangle((left, bottom - AREA.1), (1.0, AREA.1), "black"),
        text(
            (left - 5.0, bottom - AREA.1 + 5.0),
            11,
            "end",
            &format!("{highest:.0}"),
        ),
        text((left - 5.0, bottom + 4.0), 11, "end", "0"),
        text((left + AREA.0, bottom + 15.0), 11, "end", &minutes),
        format!(r##"<polyline points="{path}" fill="none" stroke="#0072b2"/>"##),
    ]
}
