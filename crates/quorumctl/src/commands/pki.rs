//! `quorumctl pki`: creates a private certificate authority, and certificates and tokens issued by it.

mod renewal;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Subcommand, ValueEnum};
use input::{Days, Seconds};
use operations::authority::create_archive_key;
use serde::Serialize;
use time::OffsetDateTime;
use tls::{Tls, is_valid_host};
use token::{Claims, Role, TokenFile};

use crate::authority::{PkiError, Subject, init, issue, issue_token};
use crate::invocation::Invocation;
use crate::known_nodes::KnownNodes;
use crate::output::{print_json, print_text, warn_of_expiries};

const DAY_SECONDS: u64 = 86_400;
const MAX_CERTIFICATE_DAYS: u32 = 365_000;

#[derive(Subcommand, Debug)]
pub enum PkiCommand {
    /// Create an authority: DIR/ca.pem and DIR/token.pub are public; DIR/ca.key and DIR/token.key are secret and must
    /// stay where certificates and tokens are created; DIR/archive.key is a key for the nodes' archive
    #[command(after_help = "Example:\n  quorumctl pki init --dir /etc/pg_quorum/pki")]
    Init {
        /// The directory of the authority
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Create or renew a storage node's certificate
    #[command(
        after_help = "Example:\n  quorumctl pki node --dir /etc/pg_quorum/pki --name az1-1 --host 10.0.0.1"
    )]
    Node {
        #[command(flatten)]
        certificate: CertificateOptions,
        /// The base name of the files: DIR/NAME.pem and DIR/NAME.key
        #[arg(long, default_value = "node", value_parser = base_name)]
        name: String,
        /// A host name or IP address at which others reach the node; may be given several times [default: those of the
        /// certificate that is renewed]
        #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = host)]
        hosts: Vec<String>,
    },
    /// Create or renew a certificate for a compute or for quorumctl
    #[command(after_help = "Example:\n  quorumctl pki compute --dir /etc/pg_quorum/pki --name primary")]
    Compute {
        #[command(flatten)]
        certificate: CertificateOptions,
        /// The base name of the files: DIR/NAME.pem and DIR/NAME.key
        #[arg(long, default_value = "compute", value_parser = base_name)]
        name: String,
    },
    /// Create or renew a token, which permits a compute or a tool to access one volume on nodes that have --token-key
    #[command(
        after_help = "Example:\n  quorumctl pki token --dir /etc/pg_quorum/pki --name primary\n  quorumctl --volume 6f9619ff-8b86-4d01-b42d-00cf4fc964ff pki token --dir /etc/pg_quorum/pki --name backup --role reader\n\nIf DIR/NAME.token exists, it is renewed with the same volume and role. Otherwise, without --volume, the token is for a new\nvolume, which the first start of the server that uses the token creates."
    )]
    Token(TokenOptions),
    /// Use --tls-ca, --tls-cert, --tls-key and --token as the defaults for the nodes of --nodes from now on; without
    /// these options, connect to these nodes in the clear
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 --tls-ca ca.pem --tls-cert me.pem --tls-key me.key --token me.token pki use\n\nThe defaults are stored in pg_quorum/nodes.toml below $XDG_CONFIG_HOME or ~/.config."
    )]
    Use,
}

#[derive(Args, Debug)]
pub struct CertificateOptions {
    /// The directory of the authority
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// How long the certificate is valid, in days or with a unit, such as 2years
    #[arg(long, value_name = "DAYS", default_value = "825", value_parser = whole_days)]
    days: u32,
    /// Replace existing files even if their users could not work with the new ones
    #[arg(long)]
    replace: bool,
}

#[derive(Args, Debug)]
pub struct TokenOptions {
    /// The directory of the authority
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The base name of the file: DIR/NAME.token. It also identifies the bearer in the nodes' logs
    #[arg(long, default_value = "compute", value_parser = base_name)]
    name: String,
    /// The token's role: a compute may create, take and write the volume; a reader may export it and see its state;
    /// a router may only find its servers [default: that of the token that is renewed, else compute]
    #[arg(long, value_enum)]
    role: Option<TokenRole>,
    /// How long the token is valid, such as 12h or 90d. Replace the file before it expires: running servers switch to the
    /// new token
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = lasting)]
    lasts: Duration,
    /// Ignore an existing token: the new one may have another volume or role
    #[arg(long)]
    replace: bool,
}

/// The role that a token grants.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenRole {
    Compute,
    Reader,
    Router,
}

impl From<TokenRole> for Role {
    fn from(role: TokenRole) -> Role {
        match role {
            TokenRole::Compute => Role::Compute,
            TokenRole::Reader => Role::Reader,
            TokenRole::Router => Role::Router,
        }
    }
}

/// Parses a duration such as `90d`, `12h`, `30m` or `45s`.
fn lasting(text: &str) -> Result<Duration, String> {
    if text.trim().parse::<u64>().is_ok() {
        return Err("expected a unit, as in 12h or 90d".to_owned());
    }
    let lasts = text.parse::<Seconds>().map_err(|error| error.to_string())?.0;
    if lasts.as_secs() == 0 {
        return Err("expected at least one second".to_owned());
    }
    Ok(lasts)
}

/// Rounds up.
fn whole_days(text: &str) -> Result<u32> {
    let days = u32::try_from(text.parse::<Days>()?.0.as_secs().div_ceil(DAY_SECONDS)).ok();
    days.filter(|days| (1..=MAX_CERTIFICATE_DAYS).contains(days))
        .with_context(|| format!("expected 1 to {MAX_CERTIFICATE_DAYS} days"))
}

fn base_name(text: &str) -> Result<String> {
    ensure!(
        !text.is_empty() && !text.contains('/'),
        "invalid name: expected a file name without a directory"
    );
    Ok(text.to_owned())
}

/// Returns the host as a certificate shows it.
fn host(text: &str) -> Result<String> {
    let text = text.trim();
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    ensure!(
        is_valid_host(text),
        "invalid host: expected a name or an IP address, without a port"
    );
    Ok(text.to_owned())
}

/// A new token, as printed.
#[derive(Serialize, Debug)]
struct MadeToken {
    token: PathBuf,
    volume: String,
    role: String,
    expires: String,
}

/// The files of a new certificate, as printed.
#[derive(Serialize, Debug)]
struct Made {
    certificate: PathBuf,
    key: PathBuf,
}

pub fn run(invocation: &Invocation<'_>, command: &PkiCommand) -> Result<bool> {
    let (dir, name) = match command {
        PkiCommand::Init { dir } => {
            init(dir).map_err(without_source)?;
            if let Some(key) = create_archive_key(dir).map_err(without_source)? {
                eprintln!(
                    "To encrypt the archive, give {} to the nodes as archive_key, and to the supervisor as --archive-key.\n\
                     BACK THAT KEY UP, apart from the archive: without it, nothing can be restored.",
                    key.display()
                );
            }
            (dir, "ca")
        }
        PkiCommand::Node {
            certificate,
            name,
            hosts,
        } => {
            let hosts = &renewal::node_hosts(certificate, name, hosts)?;
            issue(&certificate.dir, name, Subject::Node { hosts }, certificate.days)
                .map_err(without_source)?;
            (&certificate.dir, name.as_str())
        }
        PkiCommand::Compute { certificate, name } => {
            renewal::check_compute(certificate, name)?;
            issue(&certificate.dir, name, Subject::Compute, certificate.days).map_err(without_source)?;
            (&certificate.dir, name.as_str())
        }
        PkiCommand::Token(options) => return make_token(invocation, options),
        PkiCommand::Use => return use_from_now_on(invocation),
    };
    warn_of_expiries(renewal::expiries(dir));
    let made = Made {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
    };
    if invocation.json {
        print_json(&made)?;
    } else {
        print_text(&format!(
            "{}\n{}\n",
            made.certificate.display(),
            made.key.display()
        ))?;
    }
    Ok(true)
}

/// The message includes its source, which would be printed again.
fn without_source(error: PkiError) -> anyhow::Error {
    anyhow!("{error}")
}

#[expect(clippy::disallowed_methods, reason = "a token's end")]
fn make_token(invocation: &Invocation<'_>, options: &TokenOptions) -> Result<bool> {
    let TokenOptions { dir, name, .. } = options;
    let (volume, role) = renewal::token_rights(options, invocation.volume)?;
    let claims = Claims {
        volume,
        role,
        bearer: name.clone(),
        expires: OffsetDateTime::now_utc()
            .checked_add(options.lasts.try_into().context("--lasts")?)
            .context("--lasts: the expiry date is out of range")?,
    };
    issue_token(dir, name, &claims).map_err(without_source)?;
    warn_of_expiries(renewal::expiries(dir));
    let made = MadeToken {
        token: dir.join(format!("{name}.token")),
        volume: claims.volume.to_string(),
        role: role.to_string(),
        expires: claims.expires.truncate_to_second().to_string(),
    };
    if invocation.json {
        print_json(&made)?;
    } else {
        print_text(&format!(
            "{}\nfor volume {}, {}, until {}\n",
            made.token.display(),
            made.volume,
            made.role,
            made.expires
        ))?;
    }
    Ok(true)
}

fn use_from_now_on(invocation: &Invocation<'_>) -> Result<bool> {
    let nodes = invocation.addresses()?;
    if let Some(files) = &invocation.tls {
        warn_of_expiries(Tls::load(files.clone())?.expiries());
    }
    if let Some(token) = &invocation.token {
        ensure!(
            invocation.tls.is_some(),
            "--token requires --tls-ca, --tls-cert and --tls-key"
        );
        TokenFile::new(token.clone()).token()?;
        warn_of_expiries(renewal::token_expiry(token));
    }
    let path = KnownNodes::path().context("could not store the defaults: this user has no home directory")?;
    let mut known = KnownNodes::read(&path)?;
    known.set(&nodes, invocation.tls.as_ref(), invocation.token.as_deref());
    known.write(&path)?;
    if invocation.json {
        print_json(&path)?;
    } else {
        print_text(&format!("{}\n", path.display()))?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_unit() {
        assert_eq!(lasting("90d"), Ok(Duration::from_secs(90 * 86_400)));
        assert_eq!(lasting("5s"), Ok(Duration::from_secs(5)));
        for bad in ["", "d", "5", "-5s", "0s", "5ä"] {
            assert!(lasting(bad).is_err(), "{bad}");
        }
    }
}
