//! The changes that arrive through the HTTP API. Each writes the resource and applies it. A refused one is taken back.

use std::sync::Arc;

use api::{
    Access, Action, Adopt, Branch, Change, Create, DatabaseName, LifecycleChange, Locale, Operation, Problem,
    ProblemKind, StartOperation,
};
use async_trait::async_trait;
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams, Preconditions};
use supervisor::http::Changes;
use supervisor::record::AppliedSettings;
use supervisor::service::Service;
use supervisor::volumes::resolve_time;

use super::Reconciler;
use crate::request::send;
use crate::resource::{Database, DatabaseSpec, DeletionPolicy, Source};

/// How often to try a write that collides with one of the status.
const MAX_WRITES: usize = 5;

pub struct Requests(pub Arc<Reconciler>);

impl Requests {
    async fn in_turn<T, F>(
        &self,
        name: &DatabaseName,
        request: impl FnOnce(Arc<Reconciler>, DatabaseName) -> F,
    ) -> Result<T, Problem>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        self.0
            .turns
            .run(name, request(Arc::clone(&self.0), name.clone()))
            .await
    }
}

#[async_trait]
impl Changes for Requests {
    async fn create(&self, request: Create) -> Result<Access, Problem> {
        self.create_with_locale(request, Locale::default()).await
    }

    async fn create_with_locale(&self, request: Create, locale: Locale) -> Result<Access, Problem> {
        locale.check()?;
        self.in_turn(&request.name.clone(), |reconciler, name| async move {
            let spec = DatabaseSpec {
                postgres: request.postgres,
                locale: locale.name.clone(),
                encoding: locale.encoding.clone(),
                ..DatabaseSpec::default()
            };
            let spec = spec.with_storage(request.quota_bytes, request.shares, request.without_archive)?;
            reconciler
                .declare(&name, spec.with_policy(request.policy.clone())?)
                .await?;
            // The database exists now, so this only compares it with the request.
            reconciler
                .service
                .create_with_locale(Default::default(), request, locale)
                .await
        })
        .await
    }

    async fn branch(&self, original: &DatabaseName, mut request: Branch) -> Result<Access, Problem> {
        self.0.service.load().await?;
        let original = self.0.require_record(original)?;
        request.time = request.time.as_deref().map(resolve_time).transpose()?;
        self.in_turn(&request.name.clone(), |reconciler, name| async move {
            let source = Source {
                database: original.name.to_string(),
                time: request.time.clone(),
            };
            let spec = DatabaseSpec {
                source: Some(source),
                image: original.binding.image,
                ..DatabaseSpec::default()
            };
            let spec = spec.with_storage(request.quota_bytes, None, false)?;
            let policy = original.policy.with(request.policy.clone())?;
            reconciler
                .declare(&name, spec.with_policy(policy.into())?)
                .await?;
            reconciler.service.branch(&original.name, request).await
        })
        .await
    }

    async fn adopt(&self, request: Adopt) -> Result<Access, Problem> {
        self.in_turn(&request.name.clone(), |reconciler, name| async move {
            reconciler.adopt(&name, request).await?;
            reconciler.service.access(&name).await
        })
        .await
    }

    async fn change(&self, name: &DatabaseName, change: Change) -> Result<api::Database, Problem> {
        self.in_turn(name, |reconciler, name| async move {
            reconciler.change(&name, change).await?;
            reconciler.service.show(&name).await
        })
        .await
    }

    /// A new database gets a resource, because it would otherwise be stopped as a retained one.
    async fn start_operation(
        &self,
        _: &Service,
        name: &DatabaseName,
        request: StartOperation,
    ) -> Result<Operation, Problem> {
        if !request.action.can_create() {
            return self.0.service.start_operation(name, request).await;
        }
        self.in_turn(name, |reconciler, name| async move {
            let has_resource = reconciler.current(&name).await?.is_some();
            if !has_resource {
                reconciler.insert(&name, DatabaseSpec::default(), true).await?;
            }
            let operation = reconciler.service.start_operation(&name, request).await?;
            let record = reconciler.require_record(&name)?;
            let is_check = matches!(&operation.action, Action::Import(import) if import.only_check);
            if !has_resource && !is_check && reconciler.service.lifecycle(&name, record.volume).is_placeholder
            {
                let spec = DatabaseSpec {
                    image: record.binding.image,
                    ..DatabaseSpec::default()
                };
                reconciler
                    .insert(&name, spec.with_policy(record.policy.into())?, false)
                    .await?;
            }
            Ok(operation)
        })
        .await
    }

    async fn change_lifecycle(
        &self,
        _: &Service,
        name: &DatabaseName,
        change: LifecycleChange,
    ) -> Result<api::Database, Problem> {
        self.in_turn(name, |reconciler, name| async move {
            let Some(resource) = reconciler.read(&name).await? else {
                return reconciler.service.change_lifecycle(&name, change).await;
            };
            // Either side may refuse it, and only the resource can be changed back.
            let spec = resource.spec.clone().with_lifecycle(&change);
            let written = reconciler.rewrite(&name, &resource, spec).await?;
            let changed = reconciler.service.change_lifecycle(&name, change).await;
            if changed.is_err() {
                reconciler.rewrite(&name, &written, resource.spec).await?;
            }
            changed
        })
        .await
    }

    async fn start(&self, name: &DatabaseName) -> Result<api::Database, Problem> {
        self.in_turn(name, |reconciler, name| async move {
            reconciler.set_stopped(&name, false).await?;
            reconciler.service.start(&name).await
        })
        .await
    }

    async fn stop(&self, name: &DatabaseName) -> Result<api::Database, Problem> {
        self.in_turn(name, |reconciler, name| async move {
            reconciler.set_stopped(&name, true).await?;
            reconciler.service.show(&name).await
        })
        .await
    }

    async fn delete(&self, name: &DatabaseName) -> Result<(), Problem> {
        self.in_turn(
            name,
            |reconciler, name| async move { reconciler.delete(&name).await },
        )
        .await
    }
}

fn retained(name: &DatabaseName) -> Problem {
    Problem::conflict(format!(
        "database {name} is retained without a resource: create its Database again, adopt it, or delete it"
    ))
}

impl Reconciler {
    /// Creates the resource unless it exists, and applies it.
    async fn declare(&self, name: &DatabaseName, spec: DatabaseSpec) -> Result<(), Problem> {
        if let Some(resource) = self.current(name).await? {
            return self.apply(name, &resource).await;
        }
        if self.record(name).is_some() {
            return Err(retained(name));
        }
        let resource = self.insert(name, spec, false).await?;
        let outcome = self.apply(name, &resource).await;
        if let Err(problem) = &outcome
            && problem.kind != ProblemKind::Unavailable
            && self.record(name).is_none()
        {
            self.remove(&resource).await?;
        }
        outcome
    }

    /// The record comes first here, because a resource without one would create a volume.
    async fn adopt(&self, name: &DatabaseName, mut request: Adopt) -> Result<(), Problem> {
        let policy = request.policy.clone();
        let spec = DatabaseSpec::default().with_policy(policy.clone())?;
        if self.read(name).await?.is_none() {
            self.insert(name, spec, true).await?;
        }
        // After a loss of the keys this fails, and the adoption is the remedy.
        let _ = self.service.load().await;
        let is_meant = |volume: String| {
            request
                .volume
                .as_ref()
                .is_none_or(|given| *given == volume || given == name.as_str())
        };
        let is_known = self
            .record(name)
            .is_some_and(|record| is_meant(record.volume.to_string()));
        if !is_known || request.superuser.is_some() {
            request.policy.is_managed = Some(true);
            self.service.adopt(request).await?;
        }
        let resource = match self.current(name).await? {
            Some(resource) => {
                self.rewrite(name, &resource, resource.spec.clone().with_policy(policy)?)
                    .await?
            }
            None => {
                // The new spec has no parameters, which must not reset those of an earlier one.
                self.note(name, AppliedSettings::default()).await?;
                let record = self.require_record(name)?;
                let spec = DatabaseSpec {
                    image: record.binding.image,
                    ..DatabaseSpec::default()
                };
                self.insert(name, spec.with_policy(record.policy.with(policy)?.into())?, false)
                    .await?
            }
        };
        self.apply(name, &resource).await
    }

    async fn change(&self, name: &DatabaseName, change: Change) -> Result<(), Problem> {
        let before = self.require_resource(name).await?;
        self.service.check_storage(name, &change).await?;
        let quota_bytes = change.quota_bytes;
        let has_settings = !change.parameters.is_empty() || change.hba.is_some() || change.ident.is_some();
        if has_settings {
            supervisor::service::require_running(&self.require_record(name)?)?;
        }
        let resource = self
            .rewrite(name, &before, before.spec.clone().with_change(change.clone())?)
            .await?;
        // Also if the spec stays the same, because `ALTER SYSTEM` may have set these parameters.
        if has_settings && let Err(problem) = self.change_settings(name, &resource.spec, change).await {
            if problem.kind == ProblemKind::Invalid {
                self.rewrite(name, &resource, before.spec).await?;
            }
            return Err(problem);
        }
        // The same goes for `quorumctl volume set`.
        if let Some(quota_bytes) = quota_bytes {
            self.service.ensure_quota(name, quota_bytes).await?;
        }
        self.apply(name, &resource).await
    }

    async fn set_stopped(&self, name: &DatabaseName, stopped: bool) -> Result<(), Problem> {
        let resource = self.require_resource(name).await?;
        let spec = DatabaseSpec {
            stopped,
            ..resource.spec.clone()
        };
        self.apply(name, &self.rewrite(name, &resource, spec).await?)
            .await
    }

    async fn delete(&self, name: &DatabaseName) -> Result<(), Problem> {
        self.service.load().await?;
        if let Some(resource) = self.read(name).await? {
            if !resource.finalizers().is_empty() {
                return Err(Problem::conflict(format!(
                    "the Database {name} has finalizers: remove them first"
                )));
            }
            // Once the resource is gone, a refused deletion would be repeated until it succeeds.
            if let Some(record) = self.record(name) {
                self.service.require_deletable(&record)?;
                self.service.refuse_foreign_writer(&record).await?;
            }
            // With this policy, the next operator finishes an interrupted deletion.
            let spec = DatabaseSpec {
                deletion_policy: DeletionPolicy::Delete,
                ..resource.spec.clone()
            };
            let marked = self.rewrite(name, &resource, spec).await?;
            if let Err(problem) = self.remove(&marked).await {
                // This fails if the resource is gone after all.
                let _ = self.rewrite(name, &marked, resource.spec).await;
                return Err(problem);
            }
            if self.record(name).is_none() {
                return Ok(());
            }
        }
        self.service.delete(name).await
    }

    async fn require_resource(&self, name: &DatabaseName) -> Result<Database, Problem> {
        match self.current(name).await? {
            Some(resource) => Ok(resource),
            None => self.require_record(name).and(Err(retained(name))),
        }
    }

    async fn insert(
        &self,
        name: &DatabaseName,
        spec: DatabaseSpec,
        dry_run: bool,
    ) -> Result<Database, Problem> {
        let options = PostParams {
            dry_run,
            ..write_options()
        };
        send(
            self.resources
                .create(&options, &Database::new(name.as_str(), spec)),
        )
        .await
    }

    /// Replaces the spec, unless somebody else has changed it since `known` was read.
    async fn rewrite(
        &self,
        name: &DatabaseName,
        known: &Database,
        spec: DatabaseSpec,
    ) -> Result<Database, Problem> {
        for _ in 0..MAX_WRITES {
            let latest = self.read(name).await?;
            let Some(mut resource) =
                latest.filter(|latest| latest.uid() == known.uid() && latest.spec == known.spec)
            else {
                break;
            };
            if resource.spec == spec {
                return Ok(resource);
            }
            resource.spec = spec.clone();
            match send(self.resources.replace(name.as_str(), &write_options(), &resource)).await {
                Err(problem) if problem.kind == ProblemKind::Conflict => {}
                outcome => return outcome,
            }
        }
        Err(Problem::unavailable(format!(
            "the Database {name} was changed at the same time: repeat the request"
        )))
    }

    pub(super) async fn remove(&self, resource: &Database) -> Result<(), Problem> {
        let options = DeleteParams::default().preconditions(Preconditions {
            uid: resource.uid(),
            resource_version: None,
        });
        send(self.resources.delete(&resource.name_any(), &options))
            .await
            .map(drop)
    }
}

fn write_options() -> PostParams {
    PostParams {
        field_manager: Some("pg-quorum-api".to_owned()),
        ..PostParams::default()
    }
}
