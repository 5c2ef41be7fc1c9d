//! Creates a data directory: for the volume's cluster, or with a new cluster, which the server's first start imports.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use api::Locale;
use client::{ClientConfig, VolumeValues, load_record, locate_volume, observe_volume};
use pgdata::configuration::{Configuration, ConfigurationState, Parameters};
use pgdata::{AuthMethod, NewDirectory};
use quorum::QuorumSet;
use quorum::succession::STANDBY_LIMITS;
use quorum::values::{ValueName, ValueVersion};
use tokio::io::AsyncWriteExt;
use types::VolumeControl;

use super::local_files::client_config;
use super::sizing::POLICY_SIZING;
use super::{PGDATA, control_file, logged_limits, pgdata};
use crate::messages::{Spec, StartAs};
use crate::protocol::Placement;

const LOCALE: &str = "C.UTF-8";
const ICU: &str = "icu:";

/// The parameters of a new cluster, in place of those that `initdb` derives from the machine.
const INITIAL_PARAMETERS: [(&str, &str); 14] = [
    // Otherwise a job connects to the port that the server had when the job was made, which may be another database's by now.
    ("cron.use_background_workers", "on"),
    ("datestyle", "iso, mdy"),
    ("default_text_search_config", "pg_catalog.english"),
    // Otherwise the removal of old rows cancels a replica's query after 30 seconds.
    ("hot_standby_feedback", "on"),
    ("lc_messages", LOCALE),
    ("lc_monetary", LOCALE),
    ("lc_numeric", LOCALE),
    ("lc_time", LOCALE),
    ("log_line_prefix", "%m [%p] %q%h %u %d "),
    ("log_timezone", "UTC"),
    (POLICY_SIZING, "on"),
    ("shared_preload_libraries", "pg_quorum,pg_stat_statements"),
    ("timezone", "UTC"),
    ("wal_level", "logical"),
];

/// The content of a new directory.
pub struct Source {
    /// `None` for an empty volume.
    control: Option<VolumeControl>,
    configuration: Option<Configuration>,
    /// For an empty volume.
    locale: Locale,
}

impl Source {
    pub async fn find(spec: &Spec) -> Result<Source> {
        let config = client_config(spec)?;
        if spec.may_initialize && is_empty(&config).await? {
            return Ok(Source {
                control: None,
                configuration: None,
                locale: load_locale(&config).await?,
            });
        }
        let (control, configuration) =
            tokio::join!(client::control_file(&config), load_configuration(&config));
        Ok(Source {
            control: Some(control?),
            configuration: configuration?,
            locale: Locale::default(),
        })
    }

    pub async fn create_directory(self, spec: &Spec, role: StartAs, placement: &Placement) -> Result<()> {
        match self.control {
            Some(control) => create_cache(control)?,
            None => initdb(spec, placement, &self.locale).await?,
        }
        if role != StartAs::Writer {
            pgdata::become_replica(pgdata())?;
        }
        let logged = logged_parameters()?;
        let configuration = self.configuration.unwrap_or_else(|| {
            let mut first = Configuration::default();
            first.parameters = match spec.may_initialize {
                true => INITIAL_PARAMETERS
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
                false => logged.clone(),
            };
            for name in ["lc_monetary", "lc_numeric", "lc_time"] {
                if let Some(locale) = self.locale.name.as_ref().filter(|name| !name.starts_with(ICU)) {
                    first.parameters.insert(name.to_owned(), locale.clone());
                }
            }
            first
        });
        // This directory has not seen a start, so its fallback is the volume without `ALTER SYSTEM`.
        let mut fallback = configuration.parameters.clone();
        fallback.extend(logged);
        let state = ConfigurationState {
            of_volume: Some(configuration),
            started: Some(fallback),
            ..ConfigurationState::default()
        };
        Ok(state.save(pgdata())?)
    }
}

/// Whether no import has been completed. If this is wrong, the attach refuses the new cluster.
async fn is_empty(config: &ClientConfig) -> Result<bool> {
    let located = locate_volume(config).await?;
    let lacks_base = |segment| {
        located
            .status(segment)
            .is_some_and(|status| status.base.is_none())
    };
    Ok(QuorumSet::of(&located.membership).is_write_quorum(lacks_base))
}

/// Reads the locale from the supervisor's record.
async fn load_locale(config: &ClientConfig) -> Result<Locale> {
    let record: serde_json::Value = serde_json::from_slice(&load_record(config).await?).unwrap_or_default();
    let locale = serde_json::from_value::<Option<Locale>>(record["lifecycle"]["locale"].clone());
    Ok(locale
        .context("cannot read the database's locale")?
        .unwrap_or_default())
}

fn locale_flags(locale: &Locale) -> Vec<String> {
    let (name, encoding) = (locale.name.as_deref(), locale.encoding.as_deref());
    let is_utf8 = encoding.is_none_or(|encoding| encoding.replace('-', "").eq_ignore_ascii_case("utf8"));
    let neutral = if is_utf8 { LOCALE } else { "C" };
    let icu = name.and_then(|name| name.strip_prefix(ICU));
    let libc = name.filter(|_| icu.is_none()).unwrap_or(neutral);
    // With C, initdb would choose SQL_ASCII.
    let encoding = encoding.or([LOCALE, "C", "POSIX"].contains(&libc).then_some("UTF8"));
    let mut flags = vec![format!("--locale={libc}"), format!("--lc-messages={LOCALE}")];
    flags.extend(encoding.map(|encoding| format!("--encoding={encoding}")));
    flags.extend(
        icu.iter()
            .flat_map(|icu| ["--locale-provider=icu".to_owned(), format!("--icu-locale={icu}")]),
    );
    flags
}

async fn load_configuration(config: &ClientConfig) -> Result<Option<Configuration>> {
    let values = VolumeValues::connect(&observe_volume(config).await?, &config.transport)?;
    let saved = values.load(ValueName::Configuration, ValueVersion::NONE).await?;
    if saved.version == ValueVersion::NONE {
        return Ok(None);
    }
    serde_json::from_slice(&saved.content).context("cannot read the volume's settings")
}

/// Its configuration files are replaced before the start.
fn create_cache(volume: VolumeControl) -> Result<()> {
    let new = NewDirectory {
        pgdata: pgdata().to_owned(),
        nodes: Vec::new(),
        tls: None,
        token: None,
        volume,
        port: None,
        auth: AuthMethod::default(),
        owner: None,
        force: false,
        replica: None,
    };
    new.create(None)?;
    Ok(())
}

async fn initdb(spec: &Spec, placement: &Placement, locale: &Locale) -> Result<()> {
    let output = tokio::process::Command::new(placement.bin_directory.join("initdb"))
        .args(["--no-sync", "--auth=reject"])
        .args(locale_flags(locale))
        .args(["--username", &spec.superuser, "--pgdata", PGDATA])
        // Saves the search for the machine's time zone.
        .env("TZ", "UTC")
        .stdin(Stdio::null())
        .output()
        .await
        .context("cannot run initdb")?;
    ensure!(
        output.status.success(),
        "initdb has failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    if let Some(icu) = locale.name.as_ref().and_then(|name| name.strip_prefix(ICU)) {
        check_language(icu, placement).await?;
    }
    // With the counts of `initdb`, the first sleep would wait for an autovacuum of `template1`.
    pgdata::remove_tree(&pgdata().join("pg_stat/pgstat.stat"))?;
    Ok(std::fs::create_dir(pgdata().join(pgdata::OWN_DIRECTORY))?)
}

/// ICU takes an unknown language for the neutral one, and PostgreSQL 15 does not notice that.
async fn check_language(icu: &str, placement: &Placement) -> Result<()> {
    let language = String::from_iter(icu.chars().take_while(char::is_ascii_alphabetic)).to_lowercase();
    let mut server = tokio::process::Command::new(placement.bin_directory.join("postgres"))
        .args([
            "--single",
            "-D",
            PGDATA,
            "-F",
            "-c",
            "exit_on_error=on",
            "template1",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let query = format!(
        "SELECT 'known' FROM pg_collation WHERE collname = '{language}-x-icu' OR '{language}' IN ('', 'root') LIMIT 1\n"
    );
    let mut input = server.stdin.take().context("no input")?;
    input.write_all(query.as_bytes()).await?;
    drop(input);
    let output = server.wait_with_output().await?;
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(
        output.status.success(),
        "could not check the ICU locale: {}",
        errors.trim()
    );
    ensure!(
        printed.contains("\"known\""),
        "initdb has failed: ICU does not know the language \"{language}\""
    );
    Ok(())
}

/// Returns the parameters of the last writer that its log has recorded.
fn logged_parameters() -> Result<Parameters> {
    let logged = control_file()?.parameters();
    let wal_level = if logged.wal_level == 2 {
        "logical"
    } else {
        "replica"
    };
    let others = [
        ("wal_level", wal_level.to_owned()),
        ("wal_log_hints", logged.wal_log_hints.to_string()),
        (
            "track_commit_timestamp",
            logged.track_commit_timestamp.to_string(),
        ),
    ];
    let all = STANDBY_LIMITS
        .into_iter()
        .zip(logged_limits()?.map(|limit| limit.to_string()))
        .chain(others);
    Ok(all.map(|(name, value)| (name.to_owned(), value)).collect())
}
