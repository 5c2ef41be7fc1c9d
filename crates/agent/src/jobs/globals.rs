//! Copies roles and a database's properties, by the scripts of `pg_dumpall` and `pg_restore`.

use anyhow::{Context, Result};
use pgdata::configuration::{COMPANION_ROLE, REPLICATION_ROLE};
use postgres_protocol::escape::escape_identifier;

use super::programs::{Database, some_of};
use super::runner::{Work, path};
use super::source::Facts;
use crate::messages::APP;

const RIGHTS: [&str; 3] = ["SUPERUSER", "REPLICATION", "BYPASSRLS"];

pub async fn restore_rights(work: &Work) -> Result<()> {
    let rights = format!(
        "ALTER ROLE {APP} LOGIN CREATEDB CREATEROLE {} CONNECTION LIMIT -1",
        RIGHTS.join(" ")
    );
    work.sql(&work.local("postgres"), rights).await.map(drop)
}

/// Adapts the output of `pg_dumpall`. The `kept` roles get only the source's memberships and settings.
fn role_script(script: &str, kept: &[String], is_superuser: bool) -> String {
    let concerns = |line: &str, role: &str| {
        let role = escape_identifier(role);
        let starts = [
            format!("CREATE ROLE {role};"),
            format!("ALTER ROLE {role} WITH "),
            format!("COMMENT ON ROLE {role} IS "),
        ];
        starts.iter().position(|start| line.starts_with(start))
    };
    let is_dropped = |line: &&str| {
        // The comment of any other role may have several lines.
        kept.iter()
            .any(|role| matches!(concerns(line, role), Some(0 | 1)))
            || [REPLICATION_ROLE, COMPANION_ROLE]
                .iter()
                .any(|role| concerns(line, role).is_some())
    };
    let adapt = |line: &str| match (line.rsplit_once(" GRANTED BY \""), line.rsplit_once("\" WITH ")) {
        // Since 16, a grantor must have the right to administer the role.
        (Some((grant, _)), _) if line.starts_with("GRANT ") => format!("{grant};\n"),
        (_, Some((role, options))) if line.starts_with("ALTER ROLE ") && !is_superuser => {
            let words = options.strip_suffix(';').unwrap_or(options).split(' ');
            let allowed =
                Vec::from_iter(words.filter(|word| !RIGHTS.contains(&word.trim_start_matches("NO"))));
            format!("{role}\" WITH {};\n", allowed.join(" "))
        }
        _ => format!("{line}\n"),
    };
    script
        .lines()
        .filter(|line| !is_dropped(line))
        .map(adapt)
        .collect()
}

pub async fn copy_roles(work: &Work, (source, facts): (&Database, &Facts), target: &Database) -> Result<()> {
    work.progress("copying the roles");
    let mut dump = work.client("pg_dumpall", source);
    dump.args([
        "--roles-only",
        "--quote-all-identifiers",
        "--encoding=UTF8",
        "--database",
        &facts.name,
    ])
    .args((!facts.reads_passwords).then_some("--no-role-passwords"));
    let script = String::from_utf8(work.output(&mut dump).await?)?;
    let present = Facts::of(work, target).await?;
    let script = role_script(&script, &present.roles, present.is_superuser);
    let has_md5 = |line: &&str| line.starts_with("ALTER ROLE ") && line.contains(" PASSWORD 'md5");
    let outdated = some_of(
        script
            .lines()
            .filter(has_md5)
            .filter_map(|line| line.split('"').nth(1)),
    );
    if !outdated.is_empty() {
        work.note(format!(
            "These roles have MD5 passwords, which rules with scram-sha-256 refuse: {outdated}."
        ));
    }
    work.try_sql(target, script.as_bytes(), "A part of the roles is not copied")
        .await
}

/// The statements that create a database, and those that give it its owner, rights and settings. Each character is a byte in the
/// dump's encoding.
pub struct Properties {
    creation: String,
    rest: String,
}

fn to_bytes(text: &str) -> Vec<u8> {
    text.chars().map(|character| character as u8).collect()
}

impl Properties {
    /// Reads them from an archive of `pg_dump`, for a database of another name.
    pub async fn of(work: &Work, archive: &str, name: &str) -> Result<Properties> {
        let list = work
            .output(work.command("pg_restore").args(["--create", "--list", archive]))
            .await?;
        let list = String::from_utf8_lossy(&list);
        let own = list.lines().filter(|line| {
            [" ACL - DATABASE ", " COMMENT - DATABASE "]
                .iter()
                .any(|it| line.contains(it))
        });
        std::fs::write(path("database.list"), Vec::from_iter(own).join("\n"))?;
        let flags = [
            "--create",
            "--no-tablespaces",
            "--use-list=database.list",
            "--file=-",
            archive,
        ];
        let script = work.output(work.command("pg_restore").args(flags)).await?;
        let name = String::from_iter(escape_identifier(name).bytes().map(char::from));
        Properties::parse(&String::from_iter(script.into_iter().map(char::from)), &name)
    }

    fn parse(script: &str, name: &str) -> Result<Properties> {
        let (head, rest) = script
            .split_once("\nCREATE DATABASE ")
            .context("the dump describes no database")?;
        let (old, rest) = rest
            .split_once(" WITH TEMPLATE = template0")
            .context("the dump describes no database")?;
        let (options, rest) = rest.split_once('\n').unwrap_or_default();
        let (old, new) = (format!(" DATABASE {old} "), format!(" DATABASE {name} "));
        let is_kept = |line: &&str| {
            // That is how the writes to a source are stopped.
            !line.starts_with("\\connect")
                && !line.contains(&format!("{old}SET default_transaction_read_only "))
        };
        Ok(Properties {
            creation: format!("{head}\nCREATE DATABASE {name} WITH TEMPLATE = template0{options}\n"),
            rest: rest
                .lines()
                .filter(is_kept)
                .fold(format!("{head}\n"), |all, line| {
                    all + &line.replacen(&old, &new, 1) + "\n"
                }),
        })
    }

    pub async fn apply(&self, work: &Work, target: &Database) -> Result<()> {
        work.try_sql(
            target,
            &to_bytes(&self.rest),
            "A property of the database is not copied",
        )
        .await
    }
}

/// Replaces the database of the URI by an empty one, with the locale of `model` or else the cluster's.
pub async fn create_app(work: &Work, model: Option<&Properties>) -> Result<()> {
    let server = work.local("postgres");
    work.sql(&server, format!("DROP DATABASE IF EXISTS {APP} WITH (FORCE)"))
        .await?;
    let own = || format!("CREATE DATABASE {APP} OWNER {APP} TEMPLATE template0").into_bytes();
    let created = work
        .sql(&server, model.map_or_else(own, |model| to_bytes(&model.creation)))
        .await;
    created.map(drop).context(
        "cannot create the database with the source's locale: install that, or choose another with --locale",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_that_exist_keep_their_rights_and_their_passwords() {
        let script = "CREATE ROLE \"app\";\nALTER ROLE \"app\" WITH NOSUPERUSER PASSWORD 'x';\nCREATE ROLE \"web\";\n\
            ALTER ROLE \"web\" WITH NOSUPERUSER LOGIN NOBYPASSRLS;\nCREATE ROLE \"quorum_replica\";\n\
            GRANT \"web\" TO \"app\" GRANTED BY \"rdsadmin\";\n";
        assert_eq!(
            role_script(script, &["app".to_owned()], false),
            "CREATE ROLE \"web\";\nALTER ROLE \"web\" WITH LOGIN;\nGRANT \"web\" TO \"app\";\n"
        );
    }

    #[test]
    fn properties_are_for_the_new_name() {
        let script = "SET a = 1;\nCREATE DATABASE \"a b\" WITH TEMPLATE = template0 LOCALE = 'C';\n\\connect x\n\
            ALTER DATABASE \"a b\" SET default_transaction_read_only TO 'on';\nALTER ROLE r IN DATABASE \"a b\" SET c TO 'd';\n";
        let properties = Properties::parse(script, "app").unwrap();
        assert_eq!(
            properties.creation,
            "SET a = 1;\nCREATE DATABASE app WITH TEMPLATE = template0 LOCALE = 'C';\n"
        );
        assert_eq!(
            properties.rest,
            "SET a = 1;\nALTER ROLE r IN DATABASE app SET c TO 'd';\n"
        );
    }
}
