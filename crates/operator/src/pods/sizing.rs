//! The requests and limits of a pod. Requests follow use within the policy's bounds, so that the scheduler knows it. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use agent::messages::Report;
use api::{Bounds, Policy};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use super::manifest::CONTAINER;

const MB: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resources {
    pub millicores: u64,
    pub millicores_limit: Option<u64>,
    pub memory_mb: u64,
    pub memory_limit_mb: u64,
}

/// The mean of CPU and the peak of memory in one interval.
#[derive(Clone, Copy, Default)]
pub struct Consumption {
    pub millicores: u64,
    pub memory_mb: u64,
}

fn millicores(cores: f64) -> u64 {
    (cores * 1000.0).round() as u64
}

/// A request stays while between half and all of it is used. A new one has a quarter to spare.
fn follow(request: u64, used: u64, bounds: Bounds<u64>) -> u64 {
    let is_fitting = (request / 2..=request).contains(&used);
    let wanted = if is_fitting {
        request
    } else {
        used.saturating_add(used / 4)
    };
    wanted.max(bounds.min).min(bounds.max)
}

impl Resources {
    pub fn initial(policy: &Policy, limits_cpu: bool) -> Resources {
        let none = Resources {
            millicores: 0,
            millicores_limit: None,
            memory_mb: 0,
            memory_limit_mb: 0,
        };
        none.following(Consumption::default(), policy, limits_cpu)
    }

    pub fn of(pod: &Pod) -> Option<Resources> {
        let container = pod
            .spec
            .as_ref()?
            .containers
            .iter()
            .find(|container| container.name == CONTAINER)?;
        let resources = container.resources.as_ref()?;
        let amount =
            |list: &Option<BTreeMap<String, Quantity>>, name| parse_quantity(&list.as_ref()?.get(name)?.0);
        Some(Resources {
            millicores: millicores(amount(&resources.requests, "cpu")?),
            millicores_limit: amount(&resources.limits, "cpu").map(millicores),
            memory_mb: amount(&resources.requests, "memory")? as u64 / MB,
            memory_limit_mb: (amount(&resources.limits, "memory")? as u64).div_ceil(MB),
        })
    }

    /// The memory limit never falls, because the kubelet refuses that while the page cache is above it.
    pub fn following(self, used: Consumption, policy: &Policy, limits_cpu: bool) -> Resources {
        let (most_cpu, most_memory) = (millicores(policy.cpu.max), policy.memory_bytes.max / MB);
        // A LimitRange may have added a limit.
        let millicores_limit = limits_cpu.then_some(most_cpu).or(self.millicores_limit);
        let cpu = Bounds {
            min: millicores(policy.cpu.min),
            max: most_cpu.min(millicores_limit.unwrap_or(most_cpu)),
        };
        // With both requests at their limits, the pod would be in another QoS class, which no resize may change.
        let memory = Bounds {
            min: policy.memory_bytes.min / MB,
            max: most_memory - u64::from(millicores_limit.is_some()),
        };
        Resources {
            millicores: follow(self.millicores, used.millicores, cpu),
            millicores_limit,
            memory_mb: follow(self.memory_mb, used.memory_mb, memory),
            memory_limit_mb: self.memory_limit_mb.max(most_memory),
        }
    }

    pub fn to_json(self) -> Value {
        let mut resources = json!({
            "requests": { "cpu": format!("{}m", self.millicores), "memory": format!("{}Mi", self.memory_mb) },
            "limits": { "memory": format!("{}Mi", self.memory_limit_mb) },
        });
        if let Some(limit) = self.millicores_limit {
            resources["limits"]["cpu"] = format!("{limit}m").into();
        }
        resources
    }
}

/// Parses a quantity, which the API server returns in the largest unit that fits.
pub fn parse_quantity(quantity: &str) -> Option<f64> {
    let number = quantity.trim_end_matches(char::is_alphabetic);
    let unit = &quantity[number.len()..];
    let power = |units: [&str; 6]| {
        units
            .iter()
            .position(|known| *known == unit)
            .map(|index| index as i32)
    };
    let factor = match power(["", "Ki", "Mi", "Gi", "Ti", "Pi"]) {
        Some(power) => 1024_f64.powi(power),
        None => 1000_f64.powi(power(["m", "", "k", "M", "G", "T"])? - 1),
    };
    Some(number.parse::<f64>().ok()? * factor)
}

/// Measures a compute's consumption.
#[derive(Default)]
pub struct Gauge {
    /// The start of the interval, and the CPU time until then.
    start: Option<(Instant, Duration)>,
    peak_bytes: u64,
    last: Option<Consumption>,
}

impl Gauge {
    /// Before the end of the first interval, the current requests are the best guess.
    pub fn consumption(&self, current: Resources) -> Consumption {
        self.last.unwrap_or(Consumption {
            millicores: current.millicores,
            memory_mb: current.memory_mb,
        })
    }

    /// Returns whether an interval has ended.
    pub fn record(&mut self, now: Instant, report: &Report, interval: Duration) -> bool {
        let (since, before) = *self.start.get_or_insert((now, report.cpu_time));
        self.peak_bytes = self.peak_bytes.max(report.memory_bytes);
        let has_ended = now - since >= interval;
        if has_ended {
            self.start = Some((now, report.cpu_time));
            self.last = Some(Consumption {
                millicores: millicores(
                    report
                        .cpu_time
                        .saturating_sub(before)
                        .div_duration_f64(now - since),
                ),
                memory_mb: std::mem::take(&mut self.peak_bytes) / MB,
            });
        }
        has_ended
    }
}
