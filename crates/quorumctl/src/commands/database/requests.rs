//! Sends a command's request, and prints the answer.

use anyhow::{Context, Result, anyhow, ensure};
use api::{
    AccessDetails, Adopt, ApiToken, Branch, Client, CreateRequest, DatabaseDetails, DatabaseName, Failover,
    LifecycleChange, Logs, Method, Rename, Reset, Restore, State, TokenRole,
};
use serde::Serialize;

use super::flags::{Action, AdoptFlags, DatabaseCommand, Named, Request, SetFlags, quota_bytes};
use super::operations::{Consent, ask_for_name};
use super::text;
use crate::invocation::Invocation;
use crate::output::{print_held_back, print_json, print_text};

const DATABASES: &str = "/v1/databases";

/// `volume` is the text of `--volume`, which the supervisor resolves.
pub async fn run(
    invocation: &Invocation<'_>,
    command: &DatabaseCommand,
    volume: Option<&str>,
) -> Result<bool> {
    let is_adoption =
        matches!(&command.action, Action::Request(request) if matches!(**request, Request::Adopt(_)));
    let session = || {
        ensure!(
            volume.is_none() || is_adoption,
            "--volume applies only to `database adopt`: give the database's name instead"
        );
        Ok(Session {
            client: command.supervisor.client(invocation)?,
            json: invocation.json,
        })
    };
    let outcome = match &command.action {
        Action::Use { forget } => command.supervisor.store(invocation, *forget),
        Action::Request(request) => session()?.send(request, volume).await,
        Action::Lifecycle(verb) => session()?.perform(verb).await,
        Action::Look(command) => session()?.look(command).await,
        Action::Access(command) => session()?.manage_access(command).await,
    };
    // An error may quote a server's log.
    outcome
        .map(|()| true)
        .map_err(|error| anyhow!(text::printable(&format!("{error:#}"))))
}

pub(super) struct Session {
    pub client: Client,
    pub json: bool,
}

pub(super) fn path(name: &DatabaseName, rest: &str) -> String {
    format!("{DATABASES}/{name}{rest}")
}

impl Session {
    async fn send(&self, request: &Request, volume: Option<&str>) -> Result<()> {
        let client = &self.client;
        match request {
            Request::Create {
                name,
                postgres,
                owner,
                locale,
                storage,
                policy,
                lifecycle,
            } => {
                let mut lifecycle = lifecycle.change()?;
                let regions = lifecycle.as_mut().and_then(|it| it.regions.take());
                // The limit is set after the creation, which should not happen if that is refused.
                if lifecycle.as_ref().is_some_and(|it| it.local_disk_bytes.is_some()) {
                    let token: ApiToken = client.call(Method::GET, "/v1/token").await?;
                    ensure!(
                        token.role == TokenRole::Admin,
                        "--local-disk needs a token with the role admin"
                    );
                }
                let body = CreateRequest {
                    locale: locale.get(),
                    regions: regions.unwrap_or_default(),
                    name: name.clone(),
                    postgres: *postgres,
                    policy: policy.change(),
                    quota_bytes: quota_bytes(storage.quota),
                    shares: storage.shares.map(u32::from),
                    without_archive: storage.without_archive,
                };
                let access = client.send(Method::POST, DATABASES, &body).await?;
                self.complete_creation(name, lifecycle).await?;
                let warnings = self.show(name).await.map(|details| details.database.warnings);
                for warning in warnings
                    .iter()
                    .flatten()
                    .filter(|it| it.starts_with("the loss of zone "))
                {
                    eprintln!("quorumctl: warning: {}", super::printable(warning));
                }
                self.print_uri(access, *owner, false)
            }
            Request::Branch {
                original,
                name,
                time,
                quota,
                policy,
                lifecycle,
            } => {
                let lifecycle = lifecycle.change()?;
                if let Some(regions) = lifecycle.as_ref().and_then(|it| it.regions.as_ref()) {
                    // They are set after the creation, which should not happen if they are refused.
                    let known = self
                        .show(original)
                        .await?
                        .lifecycle
                        .placement
                        .unwrap_or_default()
                        .available;
                    ensure!(
                        regions.iter().all(|region| known.contains(region)),
                        "invalid regions: expected those that run computes: {}",
                        if known.is_empty() {
                            "this supervisor has only one".to_owned()
                        } else {
                            known.join(", ")
                        }
                    );
                }
                let body = Branch {
                    name: name.clone(),
                    time: time.map(text::rfc3339),
                    policy: policy.change(),
                    quota_bytes: quota_bytes(*quota),
                };
                let earlier = self.show(name).await.ok().map(|details| details.database);
                let access = client
                    .send(Method::POST, &path(original, "/branches"), &body)
                    .await?;
                self.complete_creation(name, lifecycle).await?;
                let is_new = earlier.as_ref().is_none_or(|it| it.state == State::Creating);
                if let Some(earlier) = earlier.filter(|_| time.is_none()) {
                    eprintln!("quorumctl: {}", text::existing_branch(&earlier));
                }
                if is_new {
                    print_held_back(&format!(
                        "quorumctl database set {name} pg_quorum.allow_workers=on"
                    ));
                }
                self.print_uri(access, false, false)
            }
            Request::Restore {
                name,
                time,
                from,
                flags,
            } => {
                let restore = Restore {
                    time: time.map(text::rfc3339),
                    from: from.clone(),
                    keep_ms: flags.keep,
                };
                self.operate(name, api::Action::Restore(restore), flags.consent.get())
                    .await
            }
            Request::Reset { name, flags } => {
                let reset = Reset { keep_ms: flags.keep };
                self.operate(name, api::Action::Reset(reset), flags.consent.get())
                    .await
            }
            Request::Rename { name, new_name } => {
                // A repetition finds the database under its new name.
                let action = api::Action::Rename(Rename { to: new_name.clone() });
                if self.show(name).await.is_err()
                    && let Ok(renamed) = self.show(new_name).await
                    && renamed
                        .lifecycle
                        .operation
                        .is_some_and(|it| it.database == *name && it.action == action)
                {
                    return self.wait(new_name).await;
                }
                self.operate(name, action, Consent::Given).await
            }
            Request::Wait(Named { name }) => self.wait(name).await,
            Request::Cancel(Named { name }) => self.cancel(name).await,
            Request::Set(flags) => self.set(flags).await,
            Request::Show(Named { name }) => self.print(self.show(name).await?, text::show),
            Request::List { deleted: true } => self.print(self.archived().await?, |all| text::archived(all)),
            Request::List { deleted: false } => {
                let databases: Vec<DatabaseDetails> = client.call(Method::GET, DATABASES).await?;
                self.print(databases, |databases| text::list(databases))
            }
            Request::Adopt(flags) => self.adopt(flags, volume).await,
            Request::Logs { name, lines } => {
                let logs: Logs = client
                    .call(Method::GET, &path(name, &format!("/logs?lines={lines}")))
                    .await?;
                self.print(logs, |logs| text::lines(&logs.lines))
            }
            Request::Stop(Named { name }) => self.print(
                client.call(Method::POST, &path(name, "/stop")).await?,
                text::state,
            ),
            Request::Start(Named { name }) => self.print(
                client.call(Method::POST, &path(name, "/start")).await?,
                text::state,
            ),
            Request::Restart(Named { name }) => self.print(
                client.call(Method::POST, &path(name, "/restart")).await?,
                text::state,
            ),
            Request::Failover { name, to } => {
                let body = Failover { to: to.clone() };
                let database = client.send(Method::POST, &path(name, "/failover"), &body).await?;
                self.print(database, text::state)
            }
            Request::ResetPassword { name, owner } => {
                let route = if *owner { "/owner-password" } else { "/password" };
                let access = client.call(Method::POST, &path(name, route)).await?;
                if self.show(name).await.is_ok_and(|it| it.lifecycle.site.is_some()) {
                    eprintln!(
                        "quorumctl: the other sites keep their passwords until you run this for each of them"
                    );
                }
                self.print_uri(access, *owner, false)
            }
            Request::Rotate(Named { name }) => {
                let database: DatabaseDetails = client.call(Method::POST, &path(name, "/rotation")).await?;
                self.print(database, |_| {
                    format!("Database {name} has new secrets. Its URIs stay.\n")
                })
            }
            Request::Delete { name, yes } => self.delete(name, *yes).await,
            Request::Uri {
                name,
                reader,
                owner,
                pooled,
            } => {
                let mut access: AccessDetails = client.call(Method::GET, &path(name, "/access")).await?;
                if *pooled {
                    let uris = access
                        .pooled
                        .clone()
                        .context("this supervisor's release has no pooled URIs")?;
                    (access.access.uri, access.access.reader_uri) = (uris.uri, uris.reader_uri);
                    (access.owner_uri, access.owner_reader_uri) = (uris.owner_uri, uris.owner_reader_uri);
                }
                self.print_uri(access, *owner, *reader)
            }
        }
    }

    pub(super) fn print<T: Serialize>(&self, answer: T, format: impl FnOnce(&T) -> String) -> Result<()> {
        if self.json {
            print_json(&answer)
        } else {
            print_text(&text::printable(&format(&answer)))
        }
    }

    pub(super) fn print_uri(&self, details: AccessDetails, is_owner: bool, is_reader: bool) -> Result<()> {
        let uri = match (is_owner, is_reader) {
            (false, false) => Some(details.access.uri.clone()),
            (false, true) => Some(details.access.reader_uri.clone()),
            (true, false) => details.owner_uri.clone(),
            (true, true) => details.owner_reader_uri.clone(),
        };
        let uri = uri.with_context(|| {
            let name = &details.access.name;
            format!("database {name} has no role owner: create it with `quorumctl database reset-password {name} --owner`")
        })?;
        self.print(details, |_| format!("{uri}\n"))
    }

    pub(super) async fn show(&self, name: &DatabaseName) -> Result<DatabaseDetails> {
        Ok(self.client.call(Method::GET, &path(name, "")).await?)
    }

    async fn set(&self, flags: &SetFlags) -> Result<()> {
        let (change, lifecycle) = (flags.change()?, flags.lifecycle.change()?);
        let mut changed = None;
        // A new window already counts for these parameters.
        if let Some(window) = lifecycle
            .as_ref()
            .and_then(|it| it.maintenance_window.clone())
            .filter(|_| change.is_some())
        {
            let first = LifecycleChange {
                maintenance_window: Some(window),
                ..LifecycleChange::default()
            };
            self.change_lifecycle(&flags.name, &first).await?;
        }
        if let Some(change) = change {
            changed = Some(
                self.client
                    .send(Method::PATCH, &path(&flags.name, ""), &change)
                    .await?,
            );
        }
        if let Some(change) = lifecycle {
            changed = Some(self.change_lifecycle(&flags.name, &change).await?);
        }
        let changed = changed
            .context("nothing to change: expected PARAMETER=VALUE, or a flag such as --sleep-after")?;
        self.print(changed, text::changed)
    }

    async fn change_lifecycle(
        &self,
        name: &DatabaseName,
        change: &LifecycleChange,
    ) -> Result<DatabaseDetails> {
        Ok(self
            .client
            .send(Method::PATCH, &path(name, "/lifecycle"), change)
            .await?)
    }

    async fn complete_creation(&self, name: &DatabaseName, change: Option<LifecycleChange>) -> Result<()> {
        if let Some(change) = change {
            let changed = self.change_lifecycle(name, &change).await;
            changed.with_context(|| {
                format!("database {name} exists, but some of its flags have not been applied")
            })?;
        }
        Ok(())
    }

    async fn adopt(&self, flags: &AdoptFlags, volume: Option<&str>) -> Result<()> {
        let body = Adopt {
            name: flags.name.clone(),
            volume: volume.map(str::to_owned),
            superuser: flags.superuser.clone(),
            policy: flags.policy.change(),
        };
        let file = flags
            .gateway_key_file
            .as_ref()
            .map(std::path::absolute)
            .transpose()?;
        let access: AccessDetails = self.client.send(Method::POST, "/v1/adoptions", &body).await?;
        match (&access.access.gateway_key, file) {
            (Some(key), Some(file)) => {
                pgdata::write_durably(&file, format!("{key}\n").as_bytes()).context(
                    "the volume was adopted, but its key could not be written; repeat the command",
                )?;
                eprint!(
                    "Give each server of this volume a copy of the key file that only its account can read.\n\
                     The URI needs ssl = on there. Add this setting, and restart the server:\n  {}",
                    pgdata::configuration::line("pg_quorum.gateway_key_file", &file.to_string_lossy())
                );
            }
            (Some(_), None) => eprintln!(
                "The servers of this volume are run by hand. To accept the gateway's connections, they need a key in\n\
                 pg_quorum.gateway_key_file. Repeat this command with --gateway-key-file FILE to write it."
            ),
            (None, Some(_)) => eprintln!(
                "No key file was written, because the supervisor runs this database's servers. To run them by hand:\n  \
                 quorumctl database set {} --managed false",
                flags.name
            ),
            (None, None) => {}
        }
        self.print_uri(access, false, false)
    }

    async fn delete(&self, name: &DatabaseName, is_confirmed: bool) -> Result<()> {
        let shown = self.show(name).await;
        for follower in shown
            .iter()
            .flat_map(|details| &details.database.regions.followers)
        {
            eprintln!(
                "quorumctl: volume {} was last seen following this database. If it still does, it will stay without a source: promote or delete it then",
                follower.volume
            );
        }
        if let Some(site) = shown.as_ref().ok().and_then(|it| it.lifecycle.site.as_ref()) {
            eprintln!(
                "quorumctl: this is the site {0}. Unless it runs and reaches its journal, also run `quorumctl site remove JOURNAL {0}`",
                text::printable(&site.name)
            );
        }
        if !is_confirmed {
            ensure!(
                !shown?.lifecycle.is_protected,
                "database {name} is protected: first run `quorumctl database set {name} --protected=false`"
            );
            ask_for_name(
                name,
                &format!("Delete database {name} and all of its data? Only an archive can bring it back."),
                &format!("only an archive could bring database {name} back"),
                "deleted",
            )?;
        }
        self.client.call::<()>(Method::DELETE, &path(name, "")).await?;
        self.print(serde_json::json!({ "deleted": name }), |_| {
            format!("Deleted database {name}.\n")
        })
    }
}
