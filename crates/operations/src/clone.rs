//! Clones a volume, as it is or as it was.

pub mod moment;

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use archive::Timestamp;
use client::{
    ClientConfig, CloneError, Cloned, NewClone, VolumeList, clone_volume, clone_volume_without_archive,
};
use quorum::fork::ForkError;
use token::TokenFile;
use types::{Lsn, VolumeName};

use crate::Context;
use crate::volume_tokens;

#[derive(Default, Debug)]
pub struct Request {
    pub name: Option<VolumeName>,
    /// Leave out the WAL records that end after this position.
    pub until: Option<Lsn>,
    /// Stop before the first transaction that ended after this time.
    pub time: Option<Timestamp>,
    pub no_archive: bool,
    /// The token of the new volume. Without it, one is issued beside the caller's.
    pub clone_token: Option<PathBuf>,
    /// The clone's UUID, on nodes without tokens.
    pub new_volume: Option<uuid::Uuid>,
}

pub async fn run(context: Context<'_>, request: &Request) -> Result<(NewClone, Cloned)> {
    let config = context.config()?;
    if let Some(name) = &request.name {
        context.check_name_is_free(name, None).await?;
    }
    let (mut until, mut latest) = (request.until, None);
    if let Some(time) = request.time {
        context.progress(format!("the target is {time}"));
        let positions = moment::find(&config, time).await?;
        (until, latest) = (Some(*positions.start()), Some(*positions.end()));
    }
    let chosen = context.new_volume(request.new_volume).await?;
    let token = clone_token(&config, request).await?;
    let new = NewClone {
        volume: token
            .as_ref()
            .map(TokenFile::volume)
            .transpose()?
            .unwrap_or(chosen),
        name: request.name.clone(),
        until,
        token,
    };
    let error = match create(&config, request, &new, latest).await {
        Ok(cloned) => return Ok((new, cloned)),
        Err(error) => error,
    };
    // Deleting the remains of an incomplete clone needs its token.
    if let (Some(issued), None) = (&new.token, &request.clone_token)
        && !matches!(error, CloneError::Incomplete { .. })
    {
        drop(std::fs::remove_file(issued.path()));
    }
    Err(error.into())
}

/// Falls back to `latest` if the nodes no longer keep the requested position.
async fn create(
    config: &ClientConfig,
    request: &Request,
    new: &NewClone,
    latest: Option<Lsn>,
) -> Result<Cloned, CloneError> {
    let attempt = async |new: &NewClone| match request.no_archive {
        true => clone_volume_without_archive(config, new).await,
        false => clone_volume(config, new).await,
    };
    match attempt(new).await {
        Err(CloneError::NoFork {
            reason: ForkError::TooOld { oldest, .. },
            ..
        }) if Some(oldest) <= latest => {
            attempt(&NewClone {
                until: latest,
                ..new.clone()
            })
            .await
        }
        outcome => outcome,
    }
}

async fn clone_token(config: &ClientConfig, request: &Request) -> Result<Option<TokenFile>> {
    let Some(path) = &request.clone_token else {
        return config.transport.token.as_ref().map(volume_tokens::issue).transpose().context(
            "the clone needs a token of its own: create one with `quorumctl pki token --name NAME`, and pass it with --clone-token",
        );
    };
    let token = TokenFile::new(path.clone());
    let volume = token.volume()?;
    let mut config = config.clone();
    config.transport.token = Some(token.clone());
    if VolumeList::query(&config)
        .await?
        .0
        .iter()
        .any(|listed| listed.volume == volume)
    {
        bail!("--clone-token is for volume {volume}, which already exists");
    }
    Ok(Some(token))
}
