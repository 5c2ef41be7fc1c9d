//! Runs the shipped rules in promtool, on the metrics of real nodes.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use deployment::{capture, promtool, workspace_root};
use serde_json::{Value, json};

/// Series and their values.
#[derive(Clone)]
pub struct Samples(Vec<(String, f64)>);

fn shipped(file: &str) -> PathBuf {
    workspace_root().join("packaging/monitoring").join(file)
}

impl Samples {
    /// Scrapes six nodes. Times become relative, because promtool's clock begins at zero. Disks are half full, whatever this machine has.
    pub fn scrape(first_port: u16) -> Samples {
        #[expect(clippy::disallowed_methods, reason = "credentials expire by the wall clock")]
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs_f64();
        let mut samples = Vec::new();
        for port in first_port..first_port + 6 {
            let mut response = String::new();
            if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
                stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
                stream.read_to_string(&mut response).unwrap();
            }
            samples.push((
                format!("up{{job=\"pg_quorum\",instance=\"{port}\"}}"),
                (!response.is_empty()).into(),
            ));
            for line in response.lines().filter(|line| line.starts_with("pg_quorum_")) {
                let (series, value) = line.rsplit_once(' ').unwrap();
                let origin = if series.contains("_expiry_") { now } else { 0.0 };
                samples.push((series.to_owned(), value.parse::<f64>().unwrap() - origin));
            }
        }
        let nodes = samples
            .iter()
            .filter(|(series, _)| series.contains("disk_free_bytes"))
            .count();
        Samples(samples)
            .with("disk_free_bytes", nodes, 50.0)
            .with("disk_total_bytes", nodes, 100.0)
    }

    /// Changes the first `count` series of a metric.
    pub fn with(&self, metric: &str, count: usize, value: f64) -> Samples {
        let mut changed = self.clone();
        let prefix = format!("pg_quorum_{metric}{{");
        let series = changed
            .0
            .iter_mut()
            .filter(|(series, _)| series.starts_with(&prefix));
        assert_eq!(
            series.take(count).map(|sample| sample.1 = value).count(),
            count,
            "{metric}"
        );
        changed
    }

    /// Adds a follower in this state. The suite `regions` checks that nodes report these series.
    pub fn with_follower(&self, state: &str, lag_seconds: f64) -> Samples {
        let series = |name: &str, more: &str| {
            format!("pg_quorum_follower_{name}{{volume=\"v\",follower=\"f\"{more}}}")
        };
        let mut changed = self.clone();
        for each in ["streaming", "disconnected", "diverged", "gap", "silent"] {
            changed.0.push((
                series("state", &format!(",state=\"{each}\"")),
                (each == state).into(),
            ));
        }
        changed.0.extend([
            (series("lag_seconds", ""), lag_seconds),
            (series("lag_bytes", ""), 0.0),
        ]);
        changed
    }

    /// Replaces a text in the names and labels of all series.
    pub fn replacing(&self, from: &str, to: &str) -> Samples {
        Samples(
            self.0
                .iter()
                .map(|(series, value)| (series.replace(from, to), *value))
                .collect(),
        )
    }

    /// Returns a group of tests, in which the samples stay the same for longer than any alert is pending.
    fn test(&self, name: &str, checks: &[Value]) -> Value {
        let series = self
            .0
            .iter()
            .map(|(series, value)| json!({"series": series, "values": format!("{value}x16")}));
        json!({"name": name, "interval": "4m", "input_series": Vec::from_iter(series), "promql_expr_test": checks})
    }
}

/// Checks that exactly the named alerts fire in each case, that each alert has a case, and that each panel of the dashboard has data
/// in the first one.
pub fn check(directory: &Path, cases: &[(Samples, &str)]) {
    let check = |expr: String, labels: Vec<String>| {
        let expected = Vec::from_iter(labels.iter().map(|labels| json!({"labels": labels, "value": 1})));
        json!({"expr": expr, "eval_time": "64m", "exp_samples": expected})
    };
    let mut tests = Vec::new();
    for (samples, alerts) in cases {
        let labels = alerts
            .split_whitespace()
            .map(|name| format!("{{alertname=\"PgQuorum{name}\"}}"));
        let firing = r#"group by (alertname) (ALERTS{alertstate="firing"})"#;
        tests.push(samples.test(alerts, &[check(firing.to_owned(), labels.collect())]));
    }
    let dashboard: Value =
        serde_json::from_slice(&std::fs::read(shipped("dashboard.json")).unwrap()).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().map(|panel| {
        let expr = panel["targets"][0]["expr"]
            .as_str()
            .unwrap()
            .replace("$volume", ".+")
            .replace("$__rate_interval", "20m");
        check(format!("group({expr})"), vec!["{}".to_owned()])
    });
    tests.push(
        cases[0]
            .0
            .with("archive_problem", 1, 1.0)
            .test("dashboard", &Vec::from_iter(panels)),
    );

    let file = directory.join("tests.json");
    let content = json!({"rule_files": [shipped("alerts.yml")], "evaluation_interval": "4m", "tests": tests});
    std::fs::write(&file, content.to_string()).unwrap();
    print!(
        "{}",
        capture(
            Command::new(promtool())
                .args(["check", "rules"])
                .arg(shipped("alerts.yml"))
        )
        .unwrap()
    );
    print!(
        "{}",
        capture(Command::new(promtool()).args(["test", "rules"]).arg(file)).unwrap()
    );

    let rules = std::fs::read_to_string(shipped("alerts.yml")).unwrap();
    let defined = BTreeSet::from_iter(
        rules
            .lines()
            .filter_map(|line| line.trim().strip_prefix("- alert: PgQuorum")),
    );
    assert_eq!(
        defined,
        cases
            .iter()
            .flat_map(|(_, alerts)| alerts.split_whitespace())
            .collect()
    );
}
