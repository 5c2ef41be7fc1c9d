//! Sends a command's request, and prints the answer.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, Result, anyhow, ensure};
use api::{Access, Adopt, Branch, Client, Create, Database, DatabaseName, Failover, Logs, Method, State};
use serde::Serialize;

use super::flags::{Action, AdoptFlags, DatabaseCommand, Named, Request, quota_bytes};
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
    match &command.action {
        Action::Use { forget } => command.supervisor.store(invocation, *forget)?,
        Action::Request(request) => {
            ensure!(
                volume.is_none() || matches!(**request, Request::Adopt(_)),
                "--volume applies only to `database adopt`: give the database's name instead"
            );
            let session = Session {
                client: command.supervisor.client(invocation)?,
                json: invocation.json,
            };
            // An error may quote a server's log.
            let outcome = session.send(request, volume).await;
            outcome.map_err(|error| anyhow!(text::printable(&format!("{error:#}"))))?;
        }
    }
    Ok(true)
}

struct Session {
    client: Client,
    json: bool,
}

fn path(name: &DatabaseName, rest: &str) -> String {
    format!("{DATABASES}/{name}{rest}")
}

impl Session {
    async fn send(&self, request: &Request, volume: Option<&str>) -> Result<()> {
        let client = &self.client;
        match request {
            Request::Create {
                name,
                postgres,
                storage,
                policy,
            } => {
                let body = Create {
                    name: name.clone(),
                    postgres: *postgres,
                    policy: policy.change(),
                    quota_bytes: quota_bytes(storage.quota),
                    shares: storage.shares.map(u32::from),
                    without_archive: storage.without_archive,
                };
                self.print(client.send(Method::POST, DATABASES, &body).await?, text::uri)
            }
            Request::Branch {
                original,
                name,
                time,
                quota,
                policy,
            } => {
                let body = Branch {
                    name: name.clone(),
                    time: time.map(text::rfc3339),
                    policy: policy.change(),
                    quota_bytes: quota_bytes(*quota),
                };
                let earlier = self.show(name).await.ok();
                let access = client
                    .send(Method::POST, &path(original, "/branches"), &body)
                    .await?;
                let is_new = earlier.as_ref().is_none_or(|it| it.state == State::Creating);
                if let Some(earlier) = earlier.filter(|_| time.is_none()) {
                    eprintln!("quorumctl: {}", text::existing_branch(&earlier));
                }
                if is_new {
                    print_held_back(&format!(
                        "quorumctl database set {name} pg_quorum.allow_workers=on"
                    ));
                }
                self.print(access, text::uri)
            }
            Request::Set(flags) => {
                let database = client
                    .send(Method::PATCH, &path(&flags.name, ""), &flags.change()?)
                    .await?;
                self.print(database, text::changed)
            }
            Request::Show(Named { name }) => self.print(self.show(name).await?, text::show),
            Request::List => {
                let databases: Vec<Database> = client.call(Method::GET, DATABASES).await?;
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
            Request::Failover { name, to } => {
                let body = Failover { to: to.clone() };
                let database = client.send(Method::POST, &path(name, "/failover"), &body).await?;
                self.print(database, text::state)
            }
            Request::ResetPassword(Named { name }) => {
                let access = client.call(Method::POST, &path(name, "/password")).await?;
                self.print(access, text::uri)
            }
            Request::Delete { name, yes } => self.delete(name, *yes).await,
            Request::Uri { name, reader } => {
                let access = client.call(Method::GET, &path(name, "/access")).await?;
                self.print(access, if *reader { text::reader_uri } else { text::uri })
            }
        }
    }

    fn print<T: Serialize>(&self, answer: T, format: impl FnOnce(&T) -> String) -> Result<()> {
        if self.json {
            print_json(&answer)
        } else {
            print_text(&text::printable(&format(&answer)))
        }
    }

    async fn show(&self, name: &DatabaseName) -> Result<Database> {
        Ok(self.client.call(Method::GET, &path(name, "")).await?)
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
        let access: Access = self.client.send(Method::POST, "/v1/adoptions", &body).await?;
        match (&access.gateway_key, file) {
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
        self.print(access, text::uri)
    }

    async fn delete(&self, name: &DatabaseName, is_confirmed: bool) -> Result<()> {
        let shown = self.show(name).await;
        for follower in shown.iter().flat_map(|database| &database.regions.followers) {
            eprintln!(
                "quorumctl: volume {} follows this database, and will stay without a source: promote or delete it",
                follower.volume
            );
        }
        if !is_confirmed {
            shown?;
            ensure!(
                stdin().is_terminal(),
                "deleting database {name} cannot be undone; confirm it with --yes"
            );
            eprint!("Delete database {name} and all of its data? This cannot be undone. Type its name: ");
            let mut answer = String::new();
            stdin()
                .read_line(&mut answer)
                .context("could not read the answer")?;
            ensure!(
                answer.trim() == name.as_str(),
                "the name does not match; nothing was deleted"
            );
        }
        self.client.call::<()>(Method::DELETE, &path(name, "")).await?;
        self.print(serde_json::json!({ "deleted": name }), |_| {
            format!("Deleted database {name}.\n")
        })
    }
}
