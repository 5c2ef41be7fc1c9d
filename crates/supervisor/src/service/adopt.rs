//! Makes an existing volume a database. It keeps what it can of the database that it has been, follows, or is a copy of, so that no
//! adoption opens data to more networks.

use api::{Access, Adopt, DatabaseName, Problem, ProblemKind};
use types::{PgMajor, VolumeId};

use super::Service;
use super::create::{DEFAULT_SUPERUSER, new_record};
use crate::lifecycle::Lifecycle;
use crate::record::{Record, Stage};
use crate::volumes::EarlierRecord;

impl Service {
    pub async fn adopt(&self, request: Adopt) -> Result<Access, Problem> {
        let is_valid = |role: &String| (1..64).contains(&role.len()) && !role.contains(char::is_control);
        if !request.superuser.as_ref().is_none_or(is_valid) {
            return Err(Problem::invalid(
                "invalid superuser: expected 1 to 63 bytes without control characters",
            ));
        }
        self.in_turn(&request.name.clone(), move |service, name| async move {
            // After a loss of the keys, adoptions are the way out of that conflict.
            match service.load().await {
                Err(problem) if problem.kind != ProblemKind::Conflict => return Err(problem),
                _ => {}
            }
            service.release_name(&name).await?;
            // Two names must not adopt one volume.
            let turn = service.adoptions.lock().await;
            let volumes = &service.parts.volumes;
            let default = service
                .get(&name)
                .map_or(name.to_string(), |known| known.volume.to_string());
            let (volume, postgres) = volumes
                .find(request.volume.as_deref().unwrap_or(&default))
                .await?;
            let repeated =
                service.repeated(&name, request.policy.clone(), |record| record.volume == volume)?;
            let database = match (repeated, service.of_volume(volume)) {
                (Some(database), _) => {
                    // A repetition corrects a wrong superuser.
                    if let Some(superuser) = request.superuser {
                        service
                            .update(&database, |record| record.superuser = superuser)
                            .await?;
                    }
                    database
                }
                (None, Some(other)) => {
                    return Err(Problem::conflict(format!(
                        "volume {volume} is already the database {}",
                        other.record().name
                    )));
                }
                (None, None) => {
                    let (record, lifecycle) = service.adopted_record(name, volume, postgres, request).await?;
                    if record.policy.is_managed {
                        service.installed(Some(postgres.into()))?;
                        service.refuse_foreign_writer(&record).await?;
                    }
                    volumes.save_all(&record, lifecycle).await?;
                    tracing::info!(database = %record.name, %volume, "adopted");
                    service.insert(record)
                }
            };
            drop(turn);
            service.finish_creation(&database, None).await
        })
        .await
    }

    async fn adopted_record(
        &self,
        name: DatabaseName,
        volume: VolumeId,
        postgres: PgMajor,
        request: Adopt,
    ) -> Result<(Record, Lifecycle), Problem> {
        let volumes = &self.parts.volumes;
        let mut record = Record {
            volume,
            stage: Stage::Ready,
            password_generation: 0,
            ..new_record(name, postgres, Default::default())
        };
        let mut lifecycle = Lifecycle::default();
        let has_writer = volumes.has_writer(volume).await?;
        let (mut is_managed, mut sets_password) = (!has_writer, false);
        let source = match volumes.source(volume) {
            Some(source) => volumes.source_entry(&source).await?,
            None => None,
        };
        let earlier = volumes.earlier_record(volume).await?;
        let model = source
            .as_ref()
            .map(|(record, _)| record)
            .or(earlier.as_ref().map(|it| &it.record));
        record.superuser = model.map_or(DEFAULT_SUPERUSER, |it| &it.superuser).to_owned();
        record.policy = model.map(|it| it.policy.clone()).unwrap_or_default();
        match (source, earlier) {
            (Some((source, inherited)), _) => {
                lifecycle = inherited;
                record.password_generation = source.password_generation;
                record.password_volume = Some(source.password_volume());
            }
            // The keys have been lost, so its running writer is this supervisor's own.
            (
                None,
                Some(EarlierRecord {
                    record: own,
                    lifecycle: kept,
                    ..
                }),
            ) if own.volume == volume => {
                is_managed = own.policy.is_managed;
                if own.stage == Stage::Stopped {
                    record.stage = Stage::Stopped;
                }
                (record.created_at_ms, record.origin) = (own.created_at_ms, own.origin);
                lifecycle = Lifecycle {
                    has_app_role: own.password_generation > 0 || kept.has_app_role,
                    pending: None,
                    helper: None,
                    ..kept
                };
                lifecycle.generations.owner = 0;
            }
            // Under another name, a copy would come to know the later passwords of its original.
            (
                None,
                Some(EarlierRecord {
                    record: original,
                    lifecycle: inherited,
                    has_same_secret: true,
                    ..
                }),
            ) if original.name == record.name && original.password_generation > 0 => {
                record.password_generation = original.password_generation;
                record.password_volume = Some(original.password_volume());
                lifecycle = inherited.of_copy();
                sets_password = !has_writer && volumes.source(volume).is_none();
            }
            _ => {}
        }
        record.superuser = request.superuser.unwrap_or(record.superuser);
        record.policy.is_managed = is_managed;
        record.policy = record.policy.with(request.policy)?;
        // The data may be older than the password.
        if sets_password && record.policy.is_managed {
            record.stage = Stage::Creating;
        }
        Ok((record, lifecycle))
    }
}
