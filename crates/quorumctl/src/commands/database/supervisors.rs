//! Chooses the supervisor and its token: from flags, from the user's file, or as the packages install them.
//!
//! `quorumctl database use` writes the file. It is not part of `nodes.toml`, in which earlier releases accept only nodes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use api::Client;
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::invocation::Invocation;
use crate::known_nodes::{KnownNodes, read_defaults, write_defaults};
use crate::output::{print_json, print_text};

const PACKAGED_URL: &str = "http://127.0.0.1:7180";
/// With an authority, and without one.
const PACKAGED_TOKENS: [&str; 2] = [
    "/etc/pg_quorum/pki/supervisor/admin.token",
    "/var/lib/quorum-supervisor/keys/admin.token",
];

#[derive(Args, Debug)]
#[command(next_display_order = 50)]
pub struct SupervisorFlags {
    /// The supervisor's address [default: as set with `database use`, else port 7180 of this machine]
    #[arg(long, env = "PG_QUORUM_SUPERVISOR", global = true, value_name = "URL", value_parser = api::parse_url)]
    supervisor: Option<String>,
    /// A file with admin.token's content or a created token [default: as set with `database use`, else that of the packages]
    #[arg(
        long,
        env = "PG_QUORUM_ADMIN_TOKEN",
        hide_env_values = true,
        global = true,
        value_name = "FILE"
    )]
    admin_token: Option<PathBuf>,
    /// The authority of the supervisor's certificate (PEM) [default: the system's authorities]
    #[arg(long, env = "PG_QUORUM_SUPERVISOR_CA", global = true, value_name = "FILE")]
    supervisor_ca: Option<PathBuf>,
}

#[derive(Serialize, Deserialize, Debug)]
struct Entry {
    url: String,
    admin_token: PathBuf,
    ca: Option<PathBuf>,
    #[serde(default)]
    nodes: Vec<String>,
}

/// The user's file. The newest entry is the last.
#[derive(Serialize, Deserialize, Default, Debug)]
struct Known {
    #[serde(default)]
    supervisors: Vec<Entry>,
}

impl Entry {
    fn has_any_of(&self, nodes: &[String]) -> bool {
        nodes.iter().any(|node| self.nodes.contains(node))
    }

    fn client(&self) -> Result<Client> {
        Ok(Client::new(&self.url, &self.admin_token, self.ca.as_deref())?)
    }
}

impl Known {
    fn path() -> Option<PathBuf> {
        Some(KnownNodes::path()?.with_file_name("supervisors.toml"))
    }

    /// Never returns the entry of another address or of other nodes: its token is not theirs, nor are its databases.
    fn find(&self, url: Option<&str>, nodes: &[String]) -> Option<&Entry> {
        let entries = || self.supervisors.iter();
        match url {
            Some(url) => entries().rfind(|entry| entry.url == url),
            None => entries()
                .rfind(|entry| entry.has_any_of(nodes))
                .or_else(|| entries().rfind(|entry| nodes.is_empty() || entry.nodes.is_empty())),
        }
    }
}

impl SupervisorFlags {
    pub fn client(&self, invocation: &Invocation<'_>) -> Result<Client> {
        let known = Known::path().map(|path| read_defaults(&path)).transpose()?;
        self.resolve(&known.unwrap_or_default(), &nodes(invocation)?)?
            .client()
    }

    /// Makes the flags the user's defaults. The supervisor need not be running.
    pub fn store(&self, invocation: &Invocation<'_>, forget: bool) -> Result<()> {
        let path = Known::path().context("cannot store defaults without a home directory")?;
        let (mut known, nodes): (Known, _) = (read_defaults(&path)?, nodes(invocation)?);
        ensure!(
            self.supervisor.is_some() || !nodes.is_empty(),
            "expected --supervisor URL or --nodes"
        );
        let entry = if forget {
            None
        } else {
            Some(self.resolve(&known, &nodes)?)
        };
        let url = entry.as_ref().map(|entry| entry.url.clone());
        let replaced = url.as_ref().or(self.supervisor.as_ref());
        known
            .supervisors
            .retain(|old| Some(&old.url) != replaced && !old.has_any_of(&nodes));
        known.supervisors.extend(entry);
        write_defaults(&path, &known)?;
        match url {
            _ if invocation.json => print_json(&serde_json::json!({ "file": path, "supervisor": url })),
            Some(url) => print_text(&format!("Stored {url} as the default in {}.\n", path.display())),
            None => print_text(&format!("Removed the defaults from {}.\n", path.display())),
        }
    }

    fn resolve(&self, known: &Known, nodes: &[String]) -> Result<Entry> {
        let stored = known.find(self.supervisor.as_deref(), nodes);
        let url = self.supervisor.as_ref().or(stored.map(|entry| &entry.url));
        let url = url.map_or(PACKAGED_URL, String::as_str);
        let token = self
            .admin_token
            .as_deref()
            .or(stored.map(|entry| entry.admin_token.as_path()));
        let packaged = PACKAGED_TOKENS
            .map(Path::new)
            .into_iter()
            .find(|path| url == PACKAGED_URL && path.exists());
        let token = token.or(packaged).with_context(|| {
            format!(
                "no token for the supervisor at {url}: run this as root on its machine, or give --supervisor URL and \
                 --admin-token FILE; `quorumctl database use` stores them"
            )
        })?;
        // The message leaves out the value, which may be the token itself.
        ensure!(
            token.exists() || token.extension().is_some() || token.components().count() > 1,
            "--admin-token: no such file; expected the path of admin.token, not its content"
        );
        let ca = self
            .supervisor_ca
            .as_ref()
            .or(stored.and_then(|entry| entry.ca.as_ref()));
        Ok(Entry {
            url: url.to_owned(),
            admin_token: std::path::absolute(token)?,
            ca: ca.map(std::path::absolute).transpose()?,
            nodes: stored
                .filter(|_| nodes.is_empty())
                .map_or(nodes, |entry| &entry.nodes)
                .to_vec(),
        })
    }
}

fn nodes(invocation: &Invocation<'_>) -> Result<Vec<String>> {
    invocation
        .nodes
        .as_ref()
        .map_or(Ok(Vec::new()), |_| invocation.addresses())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_apply_neither_to_other_nodes_nor_to_another_address() {
        let known: Known = toml::from_str(
            "supervisors = [
                { url = 'http://a', admin_token = '/a', nodes = ['a:1'] },
                { url = 'http://b', admin_token = '/b', nodes = ['b:1'] },
            ]",
        )
        .unwrap();
        let find = |url, nodes: &[String]| known.find(url, nodes).map(|entry| entry.url.as_str());
        assert_eq!(find(None, &[]), Some("http://b"));
        assert_eq!(find(None, &["a:1".into()]), Some("http://a"));
        assert_eq!(find(None, &["c:1".into()]), None);
        assert_eq!(find(Some("http://c"), &["a:1".into()]), None);
    }
}
