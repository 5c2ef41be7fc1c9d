//! Runs a major upgrade with this compute's programs, disk and limits.

use std::path::{Path, absolute};

use anyhow::{Context, Result};
use api::Problem;
use client::{ClientConfig, Timeouts, control_file};
use operations::upgrade::{Programs, keep_workers_held_back};
use pgdata::configuration::{PRELOAD, is_own_library, libraries};
use pgdata::{AuthMethod, Inheritance, NewDirectory};
use token::TokenFile;

use super::messages::Upgrade;
use super::runner::{Work, path};
use crate::directory::{client_config, tls_files, write};

pub const NEW_DIRECTORY: &str = "upgraded";
const TOKENS: [&str; 2] = ["old.token", "new.token"];

/// The upgrade blocks its thread. It cannot be aborted, but the end of the compute ends its programs.
pub async fn run(work: &Work, upgrade: Upgrade) -> Result<()> {
    let (work, (done, outcome)) = (work.clone(), tokio::sync::oneshot::channel());
    std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        drop(
            done.send(
                runtime
                    .map_err(Into::into)
                    .and_then(|it| it.block_on(perform(work, upgrade))),
            ),
        );
    })?;
    outcome.await?
}

async fn perform(work: Work, upgrade: Upgrade) -> Result<()> {
    let spec = work.status.spec();
    for (name, token) in TOKENS.iter().zip(upgrade.tokens.iter().flatten()) {
        write(path(name), token)?;
    }
    let [old_token, new_token] =
        TOKENS.map(|name| upgrade.tokens.as_ref().and_then(|_| absolute(path(name)).ok()));
    let mut old = ClientConfig {
        volume: Some(upgrade.old),
        ..client_config(&spec)?
    };
    (old.transport.token, old.transport.timeouts) = (old_token.map(TokenFile::new), Timeouts::default());
    let mut volume = control_file(&old).await?;
    volume.volume = upgrade.new;
    let mut configuration = operations::settings::load(&old).await?.unwrap_or_default();
    keep_workers_held_back(&mut configuration, volume.facts.system_identifier);
    let preload = configuration.effective().remove(PRELOAD).unwrap_or_default();
    let old_programs = Programs::find(volume.facts.pg_major, Some(&upgrade.old_bin_directory));
    let old_programs = old_programs.context(Problem::conflict(
        "an upgrade needs both versions of PostgreSQL, on Kubernetes in one image",
    ))?;
    let home = absolute(Path::new("."))?;
    let plan = operations::upgrade::Upgrade {
        old_programs,
        new_programs: Programs::find(spec.postgres, Some(&work.status.placement.bin_directory))?,
        directory: NewDirectory {
            pgdata: home.join(path(NEW_DIRECTORY)),
            nodes: old.nodes.clone(),
            tls: old.transport.tls.as_ref().map(|_| tls_files(&home)),
            token: new_token,
            volume,
            port: None,
            auth: AuthMethod::default(),
            owner: None,
            force: false,
            replica: None,
        },
        old,
        preload: libraries(&preload)
            .filter(|it| !is_own_library(it))
            .map(|it| it.trim().to_owned())
            .collect(),
        inheritance: Some(Inheritance {
            configuration,
            has_own_rules: false,
        }),
        name: None,
        tablespaces: None,
        is_token_issued: false,
        has_new_volume: false.into(),
        progress: Box::new(move |text| match text.contains(": ") {
            true => work.note(format!("Warning: {text}")),
            false => work.progress(text),
        }),
    };
    // The same data would fail again.
    plan.fill()
        .await
        .map(drop)
        .map_err(|error| Problem::conflict(error).into())
}
