//! Makes one database match its resource. The caller has the name's turn.

use api::{Branch, Create, DatabaseName, Policy, Problem};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ListParams;
use supervisor::record::{Binding, Record, Stage};
use supervisor::volumes::resolve_time;

use super::Reconciler;
use crate::request::send;
use crate::resource::{Database, DatabaseSpec, DeletionPolicy};

pub fn owns(resource: &Database, record: &Record) -> bool {
    record.binding.owner == resource.metadata.uid
}

pub fn is_applied(resource: &Database, record: &Record) -> bool {
    owns(resource, record) && record.binding.generation == resource.metadata.generation
}

/// A resource that asks for a copy or a version must not silently get other data of the same name.
fn check_retained(spec: &DatabaseSpec, record: &Record) -> Result<(), Problem> {
    let conflict = |difference: &str| {
        Err(Problem::conflict(format!(
            "the retained database {0} {difference}: choose another name, or delete its data with `quorumctl database delete {0}`",
            record.name
        )))
    };
    if spec
        .postgres
        .is_some_and(|wanted| wanted != u32::from(record.postgres))
    {
        return conflict(&format!("has PostgreSQL {}", record.postgres));
    }
    let Some(source) = &spec.source else { return Ok(()) };
    let time = source.time.as_deref().map(resolve_time).transpose()?;
    match &record.origin {
        Some(origin) if origin.name.as_str() == source.database && origin.time == time => Ok(()),
        _ => conflict("has another source or time"),
    }
}

impl Reconciler {
    pub(super) fn record(&self, name: &DatabaseName) -> Option<Record> {
        self.service.summary(name).map(|summary| summary.record)
    }

    pub(super) fn require_record(&self, name: &DatabaseName) -> Result<Record, Problem> {
        self.record(name)
            .ok_or_else(|| Problem::not_found(format!("there is no database {name}")))
    }

    /// Uses a list, because a GET is also answered with 404 if the server does not know the definition.
    pub(super) async fn read(&self, name: &DatabaseName) -> Result<Option<Database>, Problem> {
        let selector = ListParams::default().fields(&format!("metadata.name={name}"));
        Ok(send(self.resources.list(&selector)).await?.items.pop())
    }

    /// Returns the resource, after handling the deletion of an earlier one with this name.
    pub(super) async fn current(&self, name: &DatabaseName) -> Result<Option<Database>, Problem> {
        self.service.load().await?;
        let resource = self.read(name).await?;
        let Some(record) = self.record(name) else {
            return Ok(resource);
        };
        let is_owned = resource.as_ref().is_some_and(|resource| owns(resource, &record));
        match &record.binding.owner {
            _ if record.stage == Stage::Deleting => self.service.delete(name).await?,
            Some(owner) if !is_owned => {
                let mut policy = self.deletions.last_policy(name, owner).await?;
                if self.service.lifecycle(name, record.volume).is_placeholder {
                    return self.remove_placeholder(&record).await.map(|()| resource);
                }
                if self.service.is_protected(&record) {
                    policy = Some(DeletionPolicy::Retain);
                }
                if policy == Some(DeletionPolicy::Delete) {
                    self.service.delete(name).await?;
                } else {
                    self.service.release(name).await?;
                }
                self.events.announce_deletion(&record, policy).await;
            }
            None if resource.is_none() && record.stage == Stage::Ready => self.service.release(name).await?,
            _ => {}
        }
        Ok(resource)
    }

    /// Applies a resource that [`Reconciler::current`] has returned.
    pub(super) async fn apply(&self, name: &DatabaseName, resource: &Database) -> Result<(), Problem> {
        let (spec, policy) = (&resource.spec, resource.spec.policy()?);
        let expiry = resource
            .status
            .as_ref()
            .and_then(|status| status.expires_at.as_ref());
        if self.record(name).is_none() && expiry.is_some_and(|at| at.0 <= Timestamp::now()) {
            return self.remove(resource).await;
        }
        self.create_by_operation(name, resource, &policy).await?;
        match self.record(name) {
            None => self.create(name, resource, policy).await?,
            Some(record) if is_applied(resource, &record) => return Ok(()),
            Some(record) => {
                if !owns(resource, &record) {
                    check_retained(spec, &record)?;
                }
                // Policy and image come first, because the old ones may be the reason why no writer starts.
                let binding = Binding {
                    owner: resource.uid(),
                    image: spec.image.clone(),
                    ..record.binding
                };
                let bind = |record: &mut Record| (record.binding, record.policy) = (binding, policy);
                self.service.amend(name, bind).await?;
                self.service.resume_creation(name).await?;
            }
        }
        let refusal = self.apply_lifecycle(name, spec).await?;
        if let Some(quota_bytes) = spec.quota_bytes()? {
            self.service.ensure_quota(name, quota_bytes).await?;
        }
        if spec.stopped {
            self.service.stop(name).await?;
        } else {
            if self.require_record(name)?.stage == Stage::Stopped {
                self.service.start(name).await?;
            }
            self.apply_settings(name, spec).await?;
        }
        // Last, so that a lack of nodes holds up nothing else.
        if let Some(wanted) = spec.wanted_shares()? {
            self.service.ensure_shares(name, wanted).await?;
        }
        self.apply_operations(name, spec).await?;
        refusal.map_or(Ok(()), Err)?;
        let generation = resource.metadata.generation;
        self.service
            .amend(name, move |record| record.binding.generation = generation)
            .await
    }

    async fn create(&self, name: &DatabaseName, resource: &Database, policy: Policy) -> Result<(), Problem> {
        if let Some(volume) = resource.status.as_ref().and_then(|status| status.volume.as_ref()) {
            return Err(Problem::not_found(format!(
                "cannot find the database in volume {volume}: check the storage nodes and their disks. No empty database is created in its place. If the nodes are lost, run `quorumctl database undelete {name}`, or `rebuild --all`"
            )));
        }
        if resource.metadata.deletion_timestamp.is_some() {
            return Err(Problem::conflict(format!("database {name} is being deleted")));
        }
        let binding = Binding {
            owner: resource.uid(),
            image: resource.spec.image.clone(),
            ..Binding::default()
        };
        let (name, postgres, policy) = (name.clone(), resource.spec.postgres, policy.into());
        let quota_bytes = resource.spec.quota_bytes()?;
        let Some(source) = &resource.spec.source else {
            let request = Create {
                name,
                postgres,
                policy,
                quota_bytes,
                shares: resource.spec.shares,
                without_archive: resource.spec.without_archive == Some(true),
            };
            return self
                .service
                .create_with_locale(binding, request, resource.spec.locale())
                .await
                .map(drop);
        };
        if !resource.spec.locale().is_default() {
            return Err(Problem::invalid("invalid locale: a copy has that of its source"));
        }
        let original = self.require_record(&source.database.parse().map_err(Problem::invalid)?)?;
        if let Some(wanted) = postgres {
            let version = self.service.postgres_at(&original, source.time.as_deref())?;
            if wanted != u32::from(version) {
                return Err(Problem::invalid(format!(
                    "invalid postgres: expected the source's version, {version}"
                )));
            }
        }
        let request = Branch {
            name,
            time: source.time.clone(),
            policy,
            quota_bytes,
        };
        self.service
            .branch_for(binding, &original.name, request)
            .await
            .map(drop)
    }
}
