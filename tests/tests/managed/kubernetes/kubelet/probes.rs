//! A container's startup, readiness and liveness probes.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pg_quorum_tests::kubernetes::{list, text};
use serde_json::Value;

use super::container::Container;
use super::pod::Pod;

/// How often to probe before the first success. This shortens tests; failures still count only once in each period.
const EARLY_PERIOD: Duration = Duration::from_millis(500);
/// The least timeout, because all pods share a few cores.
const LEAST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Probe<'a> {
    container: &'a Value,
    spec: &'a Value,
    due: Instant,
    failing_since: Option<Instant>,
    verdict: Option<bool>,
}

pub fn seconds(field: &Value) -> Duration {
    Duration::from_secs(field.as_u64().unwrap_or(0))
}

impl<'a> Probe<'a> {
    pub fn new(container: &'a Value, field: &str) -> Probe<'a> {
        let spec = &container[field];
        let due = Instant::now() + seconds(&spec["initialDelaySeconds"]);
        Probe {
            container,
            spec,
            due,
            failing_since: None,
            verdict: None,
        }
    }

    /// Probes if that is due. Returns whether the container passes, or `None` if that is not known yet.
    pub fn poll(&mut self, pod: &Pod<'_>, running: &Container) -> Option<bool> {
        if self.spec.is_null() {
            return Some(true);
        }
        if Instant::now() >= self.due {
            let period = seconds(&self.spec["periodSeconds"]);
            let tolerated = self.spec["failureThreshold"].as_u64().unwrap_or(1) as u32 - 1;
            if self.attempt(pod, running).is_ok() {
                (self.verdict, self.failing_since) = (Some(true), None);
            } else if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= period * tolerated {
                self.verdict = Some(false);
            }
            self.due = Instant::now() + self.verdict.map_or(EARLY_PERIOD, |_| period);
        }
        self.verdict
    }

    fn attempt(&self, pod: &Pod<'_>, running: &Container) -> Result<()> {
        let timeout = seconds(&self.spec["timeoutSeconds"]).max(LEAST_TIMEOUT);
        if let Some(action) = self.spec.get("tcpSocket") {
            TcpStream::connect_timeout(&self.address(pod, action)?.parse()?, timeout)?;
        } else if let Some(action) = self.spec.get("httpGet") {
            let url = format!(
                "{}://{}{}",
                text(&action["scheme"]),
                self.address(pod, action)?,
                text(&action["path"])
            );
            // A kubelet verifies no certificate either.
            let client = reqwest::Client::builder()
                .no_proxy()
                .tls_danger_accept_invalid_certs(true)
                .build()?;
            let response = async { client.get(url).timeout(timeout).send().await };
            pod.kubelet.api.runtime().block_on(response)?.error_for_status()?;
        } else {
            ensure!(running.execute(&self.spec["exec"]["command"], timeout));
        }
        Ok(())
    }

    fn address(&self, pod: &Pod<'_>, action: &Value) -> Result<String> {
        let named = list(&self.container["ports"])
            .iter()
            .find(|port| port["name"] == action["port"]);
        let port = named.map_or(&action["port"], |port| &port["containerPort"]);
        Ok(format!(
            "{}:{}",
            pod.address,
            port.as_u64().context("unknown port")?
        ))
    }
}
