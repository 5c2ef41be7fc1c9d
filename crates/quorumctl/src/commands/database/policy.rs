//! The flags for a database's policy. The supervisor checks their ranges.

use anyhow::{Context, Result, ensure};
use api::{Activity, Bounds, PolicyChange, parse_network};
use clap::Args;
use clap::builder::BoolishValueParser;
use input::{Seconds, Size};

/// The items of one occurrence of a flag.
#[derive(Clone, PartialEq, Debug)]
struct List<T>(Vec<T>);

#[derive(Args, Debug)]
pub struct PolicyFlags {
    /// Cores for each compute, such as 0.25:4; one value sets both
    #[arg(long, value_name = "MIN:MAX", value_parser = parse_cpu)]
    cpu: Option<Bounds<f64>>,
    /// Memory for each compute, such as 512MB:4GB
    #[arg(long, value_name = "MIN:MAX", value_parser = parse_memory)]
    memory: Option<Bounds<u64>>,
    /// The number of replicas while the database is awake, such as 0:3
    #[arg(long, value_name = "MIN:MAX", value_parser = parse_replicas)]
    replicas: Option<Bounds<u32>>,
    /// The idle time before a sleep, such as 5m, or never
    #[arg(long, value_name = "DURATION", value_parser = parse_idle_time)]
    sleep_after: Option<u64>,
    /// How long the readers must be busy before a replica is added
    #[arg(long, value_name = "DURATION", value_parser = parse_milliseconds)]
    scale_up_after: Option<u64>,
    /// How long the readers must be quiet before a replica is drained
    #[arg(long, value_name = "DURATION", value_parser = parse_milliseconds)]
    scale_down_after: Option<u64>,
    /// The networks from which the gateway accepts clients, such as 10.0.0.0/8,::1, or all
    #[arg(long, value_name = "NETWORKS", value_parser = parse_networks)]
    allow: Vec<List<String>>,
    /// Activities that do not keep the database awake: wal_receiver, subscription, cron_job, autovacuum,
    /// unlogged_table, or none
    #[arg(long, value_name = "ACTIVITIES", value_parser = parse_activities)]
    ignore: Vec<List<Activity>>,
    /// Roles whose connections neither wake the database nor keep it awake, or none
    #[arg(long, value_name = "ROLES", value_parser = parse_roles)]
    ignore_roles: Vec<List<String>>,
    /// Whether the supervisor runs the servers; false if you run them by hand
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    managed: Option<bool>,
}

impl PolicyFlags {
    pub fn change(&self) -> PolicyChange {
        PolicyChange {
            cpu: self.cpu,
            memory_bytes: self.memory,
            replicas: self.replicas,
            sleep_after_ms: self.sleep_after,
            scale_up_after_ms: self.scale_up_after,
            scale_down_after_ms: self.scale_down_after,
            allowed_networks: join(&self.allow),
            ignored_activities: join(&self.ignore),
            ignored_roles: join(&self.ignore_roles),
            is_managed: self.managed,
        }
    }
}

fn join<T: Clone>(lists: &[List<T>]) -> Option<Vec<T>> {
    (!lists.is_empty()).then(|| lists.iter().flat_map(|list| list.0.clone()).collect())
}

fn parse_bounds<T: PartialOrd>(text: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Bounds<T>> {
    let (min, max) = text.split_once(':').unwrap_or((text, text));
    let (min, max) = (parse(min.trim())?, parse(max.trim())?);
    ensure!(min <= max, "expected a minimum that is not above the maximum");
    Ok(Bounds { min, max })
}

fn parse_cpu(text: &str) -> Result<Bounds<f64>> {
    parse_bounds(text, |text| {
        // Kubernetes writes a quarter of a core as 250m.
        let (number, divisor) = text
            .strip_suffix('m')
            .map_or((text, 1.0), |number| (number, 1000.0));
        let number = number.parse::<f64>().ok().filter(|number| number.is_finite());
        Ok(number.context("expected cores, such as 2 or 0.25:4")? / divisor)
    })
}

fn parse_memory(text: &str) -> Result<Bounds<u64>> {
    parse_bounds(text, |text| Ok(text.parse::<Size>()?.0))
}

fn parse_replicas(text: &str) -> Result<Bounds<u32>> {
    parse_bounds(text, |text| {
        text.parse().context("expected whole numbers, such as 1 or 0:3")
    })
}

pub(super) fn parse_milliseconds(text: &str) -> Result<u64> {
    Ok(text.parse::<Seconds>()?.0.as_millis().try_into()?)
}

pub(super) fn parse_idle_time(text: &str) -> Result<u64> {
    if is_word(text, "never") || is_word(text, "off") {
        return Ok(0);
    }
    let milliseconds = parse_milliseconds(text)?;
    ensure!(
        milliseconds > 0,
        "zero is ambiguous: write never, or a duration such as 1s"
    );
    Ok(milliseconds)
}

fn is_word(text: &str, word: &str) -> bool {
    text.trim().eq_ignore_ascii_case(word)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').flat_map(str::split_whitespace)
}

fn parse_networks(text: &str) -> Result<List<String>> {
    if is_word(text, "all") {
        return Ok(List(Vec::new()));
    }
    // An unset variable in a script must not open the database to everyone.
    ensure!(
        words(text).next().is_some(),
        "expected networks such as 10.0.0.0/8, or all"
    );
    let networks = words(text).map(|word| parse_network(word).map(|_| word.to_owned()));
    Ok(List(networks.collect::<Result<_, _>>()?))
}

fn parse_activities(text: &str) -> Result<List<Activity>> {
    let names = words(text).filter(|word| !is_word(word, "none"));
    let activities = names.map(|name| serde_json::from_value(name.to_lowercase().replace('-', "_").into()));
    Ok(List(activities.collect::<Result<_, _>>()?))
}

/// A role's name may have blanks. PostgreSQL reserves the name `none`.
fn parse_roles(text: &str) -> Result<List<String>> {
    let roles = text.split([',', '\n']).map(str::trim);
    Ok(List(
        roles
            .filter(|role| !["", "none"].contains(role))
            .map(str::to_owned)
            .collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_value_is_both_minimum_and_maximum() {
        assert_eq!(parse_replicas("2").unwrap(), Bounds { min: 2, max: 2 });
        assert_eq!(parse_cpu("250m : 4").unwrap(), Bounds { min: 0.25, max: 4.0 });
        assert_eq!(parse_memory("512Mi:1 GB").unwrap().min, 512 << 20);
        for text in ["", ":", "1:", "2:1", "1:2:3", "0,5", "nan", "inf"] {
            assert!(parse_cpu(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_word_removes_a_limit() {
        assert_eq!(parse_idle_time("Never").unwrap(), 0);
        assert_eq!(parse_networks("all").unwrap(), List(vec![]));
        assert!(parse_idle_time("0").is_err() && parse_networks(" ").is_err());
    }
}
