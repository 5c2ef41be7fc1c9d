//! The operations that change nothing. None of them wakes a database.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::messages::Phase;
use api::{
    Access, AwakeReason, Compute, ComputeState, DatabaseName, Diagnosis, Finding, FindingStatus, Layout,
    Logs, Problem, READER_SUFFIX, Sample, State, Storage, Usage,
};
use quorum::succession::{ServerReport, ServerState};

use super::Service;
use super::change::require_complete;
use super::database::{Database, Status, compute_name};
use crate::record::{Record, Stage};

/// How long a request for the URI waits for the other region of a database.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a description waits for a database that is being created, and has no record yet.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

impl Service {
    pub async fn list(&self) -> Result<Vec<api::Database>, Problem> {
        self.load().await?;
        Ok(self.list_known())
    }

    /// Asks no node, so the list is empty until one has answered.
    pub fn list_known(&self) -> Vec<api::Database> {
        self.all()
            .iter()
            .map(|database| self.describe(database))
            .collect()
    }

    pub async fn show(&self, name: &DatabaseName) -> Result<api::Database, Problem> {
        // A branch goes on after its client has left. The client that repeats it must learn that the data is older than its request.
        if self.get(name).is_none() {
            drop(tokio::time::timeout(CREATION_TIMEOUT, self.in_turn(name, |_, _| async { Ok(()) })).await);
        }
        let database = self.find(name).await?;
        let mut described = self.describe(&database);
        if described.state == State::Unmanaged {
            match self.unmanaged_computes(&database).await {
                Ok(computes) => described.computes = computes,
                Err(problem) => described.warnings.push(problem.message),
            }
        }
        Ok(described)
    }

    pub async fn access(&self, name: &DatabaseName) -> Result<Access, Problem> {
        let database = self.find(name).await?;
        // If the other region does not answer, this one's password is the best that is known.
        drop(self.copy_password(database.record(), PASSWORD_TIMEOUT).await);
        let record = database.record();
        // Applications are prepared for a cutover before it.
        let operation = self.lifecycle(name, record.volume).operation;
        if operation.is_none_or(|it| it.awaits != Some(api::Awaited::Cutover)) {
            require_complete(&record)?;
        }
        Ok(self.access_of(&record))
    }

    pub async fn logs(&self, name: &DatabaseName, lines: usize) -> Result<Logs, Problem> {
        let lines = self
            .parts
            .driver
            .logs(self.find(name).await?.volume, lines)
            .await?;
        Ok(Logs { lines })
    }

    pub async fn samples(&self, name: &DatabaseName) -> Result<Vec<Sample>, Problem> {
        Ok(self.find(name).await?.meter.lock().samples.clone().into())
    }

    pub async fn storage(&self, name: &DatabaseName) -> Result<Storage, Problem> {
        self.parts.volumes.storage(self.find(name).await?.volume).await
    }

    /// Adds the databases that cannot start, or not with their parameters, or cannot grow, and the own findings, to those about the volumes.
    pub async fn doctor(&self) -> Result<Diagnosis, Problem> {
        let mut diagnosis = self.parts.volumes.doctor().await?;
        for database in self.all() {
            let fallback = database.status.borrow().fallback();
            let database = self.describe(&database);
            let obstacle = database.layout.and_then(|layout| layout.obstacle);
            diagnosis.findings.extend(obstacle.map(|message| Finding {
                check: "growth".to_owned(),
                status: FindingStatus::Problem,
                volume: Some(database.volume),
                volume_name: Some(database.name.to_string()),
                message,
                remedy: Some("do as the message says; the supervisor continues by itself".to_owned()),
            }));
            diagnosis
                .findings
                .extend(database.problem.or(fallback).map(|message| Finding {
                    check: "computes".to_owned(),
                    status: FindingStatus::Problem,
                    volume: Some(database.volume),
                    volume_name: Some(database.name.to_string()),
                    message,
                    remedy: Some(format!("see `quorumctl database logs {}`", database.name)),
                }));
        }
        diagnosis.findings.extend(self.own_findings());
        Ok(diagnosis)
    }

    pub fn access_of(&self, record: &Record) -> Access {
        let keys = &self.parts.keys;
        Access {
            name: record.name.clone(),
            volume: record.volume.0,
            uri: self.secret_uri(record, ""),
            reader_uri: self.secret_uri(record, READER_SUFFIX),
            gateway_key: (!record.policy.is_managed)
                .then(|| keys.gateway_key_of(record.volume, self.parts.generations(record.volume).secrets)),
        }
    }

    pub(super) fn secret_uri(&self, record: &Record, suffix: &str) -> String {
        let (keys, generation) = (&self.parts.keys, record.password_generation);
        let password = (generation > 0).then(|| keys.password(record.password_volume(), generation));
        self.uri(record, suffix, password.as_deref())
    }

    fn uri(&self, record: &Record, suffix: &str, password: Option<&str>) -> String {
        let has_app_role = self.parts.volumes.lifecycle(record.volume).has_app_role;
        self.parts.gateway.uri(record, has_app_role, suffix, password)
    }

    pub(super) fn describe(&self, database: &Database) -> api::Database {
        let record = database.record();
        let status = database.status.borrow().clone();
        let reports = || status.computes.values();
        let mut warnings = BTreeSet::from_iter(reports().flat_map(|report| report.warnings.clone()));
        warnings.extend(
            status
                .replica_problem
                .iter()
                .map(|problem| format!("a replica has failed: {problem}")),
        );
        let restart_failure = database.restart_failure.lock().clone();
        warnings.extend(
            status
                .fallback()
                .or(restart_failure.filter(|_| !status.pending_restart().is_empty())),
        );
        warnings.extend(self.outdated_gateways(&record));
        if record.policy.is_managed {
            warnings.extend(self.parts.driver.warnings());
            warnings.extend(self.unknown_regions(record.volume));
        }
        if status.is_awake
            && let Err(error) = self
                .parts
                .credentials(&record, &self.parts.volumes.lifecycle(record.volume))
        {
            warnings.insert(format!("cannot renew the credentials: {error:#}"));
        }
        let layout = self.parts.volumes.layout(record.volume);
        if layout.as_ref().is_some_and(Layout::is_over_quota) {
            warnings.insert("the database exceeds its quota, so tables cannot grow: drop or truncate some, or raise the quota".to_owned());
        }
        for zone in self.parts.volumes.indispensable_zones(record.volume) {
            warnings.insert(format!(
                "the loss of zone {zone} would stop commits: a volume needs two nodes in each of three zones"
            ));
        }
        let usage = database.meter.lock().usage();
        api::Database {
            volume: record.volume.0,
            state: state(&record, &status),
            postgres: record.postgres.into(),
            created_at_ms: record.created_at_ms,
            uri: self.uri(&record, "", None),
            reader_uri: self.uri(&record, READER_SUFFIX, None),
            computes: computes(database, &record, &status),
            awake_reasons: awake_reasons(&record, &status),
            problem: status.problem.clone().filter(|_| status.is_awake),
            warnings: Vec::from_iter(warnings),
            pending_restart: status.pending_restart(),
            usage: Usage {
                storage_bytes: self.parts.volumes.stored_bytes(record.volume),
                ..usage
            },
            layout,
            regions: self.parts.volumes.regions(record.volume),
            name: record.name,
            origin: record.origin,
            policy: record.policy,
        }
    }

    async fn unmanaged_computes(&self, database: &Database) -> Result<Vec<Compute>, Problem> {
        // Asking for servers would keep the segments of an unused volume open.
        if !self.parts.volumes.is_leased(database.volume).await? {
            return Ok(Vec::new());
        }
        let describe = |server: ServerReport| Compute {
            state: match server.state {
                ServerState::Writer => ComputeState::Writer,
                ServerState::Starting => ComputeState::Starting,
                ServerState::Streaming | ServerState::Waiting | ServerState::Paused => ComputeState::Replica,
            },
            pid: None,
            port: Some(server.port),
            connections: 0,
            cpu_cores: 0.0,
            memory_bytes: 0,
            lag_ms: server.is_replica().then(|| server.lag_ms()),
            name: server.name,
        };
        Ok(self
            .parts
            .volumes
            .servers(database.volume)
            .await?
            .into_iter()
            .map(describe)
            .collect())
    }
}

pub(super) fn state(record: &Record, status: &Status) -> State {
    let is_leaving = !status.computes.is_empty()
        && status
            .computes
            .values()
            .all(|report| matches!(report.phase, Phase::Stopping | Phase::Ended));
    match record.stage {
        Stage::Creating => State::Creating,
        Stage::Deleting => State::Deleting,
        Stage::Stopped => State::Stopped,
        Stage::Ready if !record.policy.is_managed => State::Unmanaged,
        Stage::Ready if !status.is_awake => State::Sleeping,
        Stage::Ready if status.problem.is_some() => State::Failing,
        Stage::Ready if status.ready.is_some() || is_leaving => State::Awake,
        Stage::Ready => State::Starting,
    }
}

fn computes(database: &Database, record: &Record, status: &Status) -> Vec<Compute> {
    let (servers, meter) = (database.listed_servers(), database.meter.lock());
    let computes = status.computes.iter().map(|(slot, report)| Compute {
        name: compute_name(record, *slot),
        state: match report.phase {
            Phase::Writer if status.writer.is_none_or(|writer| writer == *slot) => ComputeState::Writer,
            Phase::Starting | Phase::Writer => ComputeState::Starting,
            Phase::Replica if report.is_draining => ComputeState::Draining,
            Phase::Replica => ComputeState::Replica,
            Phase::Stopping | Phase::Ended => ComputeState::Stopping,
        },
        pid: report.pid,
        port: report.port,
        connections: report.connections,
        cpu_cores: meter.cpu_cores.get(slot).copied().unwrap_or_default(),
        memory_bytes: report.memory_bytes,
        lag_ms: servers
            .iter()
            .find(|server| server.is_replica() && Some(server.compute) == report.compute)
            .map(ServerReport::lag_ms),
    });
    computes.collect()
}

fn awake_reasons(record: &Record, status: &Status) -> Vec<AwakeReason> {
    let mut reasons = Vec::new();
    for (slot, report) in &status.computes {
        for mut reason in report.awake_reasons.clone() {
            if status.computes.len() > 1 {
                reason.detail += &format!(" on {}", compute_name(record, *slot));
            }
            reasons.push(reason);
        }
    }
    let reason = |kind: &str, detail: String| AwakeReason {
        kind: kind.to_owned(),
        detail,
    };
    match status.sleeps_in {
        _ if status.ready.is_none() => {}
        None => reasons.push(reason("policy", "the policy never lets it sleep".to_owned())),
        Some(left) if reasons.is_empty() => reasons.push(reason(
            "recent_use",
            format!("it was used recently, and sleeps in {} s", left.as_secs()),
        )),
        Some(_) => {}
    }
    reasons
}
