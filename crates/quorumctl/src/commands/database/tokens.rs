//! The commands for the API's tokens and its audit log.

use anyhow::Result;
use api::{ApiToken, AuditEntry, CreateToken, Method, NamePattern, NewToken, TokenRole};
use archive::Timestamp;
use clap::{Subcommand, value_parser};

use super::policy::parse_idle_time;
use super::requests::Session;
use super::text::timestamp;
use crate::output::table;

const TOKENS: &str = "/v1/tokens";

#[derive(Subcommand, Debug)]
pub enum Access {
    /// Create, list and revoke tokens for the API and the console
    #[command(subcommand)]
    Token(Token),
    /// Print the last changes, readings of secrets and refusals of the API
    Audit {
        /// The number of entries
        #[arg(long, short = 'n', default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
        lines: u32,
    },
}

#[derive(Subcommand, Debug)]
pub enum Token {
    /// Create a token, and print it; it cannot be shown again
    #[command(
        after_help = "Example:\n  (umask 077; quorumctl database token create ci --role operate --databases 'test-*' >ci.token)"
    )]
    Create {
        /// The name in the audit log
        #[arg(value_parser = parse_name)]
        name: String,
        /// view sees no data; operate does all but raise capacity and quotas, which admin does
        #[arg(long, value_name = "view|operate|admin")]
        role: TokenRole,
        /// Names, or their beginnings followed by *, such as 'shop,test-*'; '*' for all
        #[arg(long, value_name = "PATTERNS", value_delimiter = ',', required = true)]
        databases: Vec<NamePattern>,
        /// The time until it expires, such as 12h, or never [default: 90d]
        #[arg(long, value_name = "DURATION", value_parser = parse_idle_time)]
        lasts: Option<u64>,
    },
    /// List the tokens
    List,
    /// Revoke a token; the passwords that it has read stay valid
    Revoke {
        /// The token's name
        #[arg(value_parser = parse_name)]
        name: String,
    },
}

/// The supervisor checks the rest. This keeps the name within one part of a path.
fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "_-".contains(character);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("expected lower-case letters, digits, '_' and '-'"),
    }
}

impl Session {
    pub(super) async fn manage_access(&self, command: &Access) -> Result<()> {
        let client = &self.client;
        match command {
            Access::Token(Token::Create {
                name,
                role,
                databases,
                lasts,
            }) => {
                let body = CreateToken {
                    name: name.clone(),
                    role: *role,
                    databases: databases.clone(),
                    lasts_ms: *lasts,
                };
                let new: NewToken = client.send(Method::POST, TOKENS, &body).await?;
                self.print(new, |new| format!("{}\n", new.secret))
            }
            Access::Token(Token::List) => {
                let tokens: Vec<ApiToken> = client.call(Method::GET, TOKENS).await?;
                self.print(tokens, |tokens| list(tokens))
            }
            Access::Token(Token::Revoke { name }) => {
                client
                    .call::<()>(Method::DELETE, &format!("{TOKENS}/{name}"))
                    .await?;
                self.print(serde_json::json!({ "revoked": name }), |_| {
                    format!("Revoked token {name}.\n")
                })
            }
            Access::Audit { lines } => {
                let entries: Vec<AuditEntry> = client
                    .call(Method::GET, &format!("/v1/audit?lines={lines}"))
                    .await?;
                self.print(entries, |entries| audit(entries))
            }
        }
    }
}

fn list(tokens: &[ApiToken]) -> String {
    if tokens.is_empty() {
        return "There is only admin.token. Create others with `quorumctl database token create`.\n"
            .to_owned();
    }
    let row = |token: &ApiToken| {
        let expiry = match token.expires_at_ms.map(timestamp) {
            None => "never".to_owned(),
            Some(end) if end <= Timestamp::now() => format!("{end} (expired)"),
            Some(end) => end.to_string(),
        };
        let databases = Vec::from_iter(token.databases.iter().map(NamePattern::to_string));
        vec![
            token.name.clone(),
            token.role.to_string(),
            databases.join(","),
            expiry,
        ]
    };
    table(
        &["NAME", "ROLE", "DATABASES", "EXPIRES"],
        &Vec::from_iter(tokens.iter().map(row)),
    )
}

fn audit(entries: &[AuditEntry]) -> String {
    if entries.is_empty() {
        return "The audit log is empty.\n".to_owned();
    }
    let row = |entry: &AuditEntry| {
        let omitted =
            (entry.omitted > 0).then(|| format!("({} earlier refusals are left out)", entry.omitted));
        let fields = entry.fields.iter().map(|field| field.escape_debug().to_string());
        vec![
            entry.time.clone(),
            entry.token.clone().unwrap_or_else(|| "-".to_owned()),
            entry.address.clone(),
            entry
                .status
                .map_or_else(|| "-".to_owned(), |status| status.to_string()),
            entry.request.clone(),
            entry.targets.join(","),
            Vec::from_iter(fields.chain(omitted)).join(" "),
        ]
    };
    let columns = [
        "TIME", "TOKEN", "ADDRESS", "STATUS", "REQUEST", "TARGETS", "FIELDS",
    ];
    table(&columns, &Vec::from_iter(entries.iter().map(row)))
}
