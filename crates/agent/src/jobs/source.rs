//! The facts about a database, as far as a role without special rights can read them, and what cannot move from there.

use anyhow::{Result, ensure};
use api::Problem;
use postgres_protocol::escape::escape_identifier;
use serde::Deserialize;

use super::messages::ImportOptions;
use super::programs::{Database, some_of};
use super::runner::Work;
use crate::messages::APP;

/// The first version with logical replication, whose catalogs the queries need.
const OLDEST_VERSION: u32 = 100_000;

/// A table is followed only if its publication cannot make the source refuse updates (`CheckCmdReplicaIdentity`,
/// execReplication.c, 18.6), and a unique index finds its rows.
const FACTS: &str = "
SELECT json_build_object(
  'version', current_setting('server_version_num')::int,
  'name', current_database(),
  'encoding', current_setting('server_encoding'),
  'bytes', pg_database_size(current_database()),
  'is_superuser', current_setting('is_superuser')::bool,
  'reads_passwords', has_table_privilege('pg_authid', 'SELECT'),
  'is_standby', pg_is_in_recovery(),
  'is_logical', current_setting('wal_level') = 'logical',
  'may_publish', has_database_privilege(current_database(), 'CREATE'),
  'has_tablespaces', EXISTS (SELECT FROM pg_class WHERE reltablespace <> 0 AND NOT relisshared),
  'has_large_objects', EXISTS (SELECT FROM pg_largeobject_metadata),
  'subscriptions', ARRAY(SELECT subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()),
  'extensions', ARRAY(SELECT extname FROM pg_extension),
  'roles', ARRAY(SELECT rolname FROM pg_roles),
  'other_databases', ARRAY(SELECT datname FROM pg_database WHERE NOT datistemplate AND datname NOT IN (current_database(), 'postgres')),
  'tables', ARRAY(
    SELECT json_build_object(
      'schema', nspname, 'name', relname, 'is_sequence', relkind = 'S', 'condition', coalesce(condition, ''), 'is_of_extension', condition IS NOT NULL,
      'is_readable', has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid),
      'is_owned', pg_has_role(relowner, 'USAGE'),
      'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY 1),
      'can_follow', relpersistence = 'p' AND condition IS NULL AND relreplident <> 'n' AND EXISTS (
        SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
          AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
          AND NOT EXISTS (SELECT FROM pg_attribute a WHERE attrelid = c.oid AND to_jsonb(a) ->> 'attgenerated' <> ''
                          AND (relreplident = 'f' OR attnum = ANY (indkey)))))
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      LEFT JOIN (SELECT unnest(extconfig) AS oid, unnest(extcondition) AS condition FROM pg_extension) config ON config.oid = c.oid
    WHERE relkind IN ('r', 'S') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
      AND (condition IS NOT NULL OR NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e'))
    ORDER BY nspname, relname))";

#[derive(Deserialize)]
pub struct Facts {
    pub version: u32,
    pub name: String,
    pub encoding: String,
    pub bytes: u64,
    pub is_superuser: bool,
    pub reads_passwords: bool,
    is_standby: bool,
    is_logical: bool,
    may_publish: bool,
    has_tablespaces: bool,
    has_large_objects: bool,
    subscriptions: Vec<String>,
    extensions: Vec<String>,
    pub roles: Vec<String>,
    pub other_databases: Vec<String>,
    /// Those whose data `pg_dump` copies, and the sequences.
    pub tables: Vec<Table>,
}

#[derive(Deserialize)]
pub struct Table {
    schema: String,
    name: String,
    pub is_sequence: bool,
    /// The `WHERE` clause for the rows of an extension's table that are the user's.
    pub condition: String,
    pub is_of_extension: bool,
    is_readable: bool,
    is_owned: bool,
    pub columns: Vec<String>,
    pub can_follow: bool,
}

impl Table {
    /// Returns the name for SQL, which is also a pattern of `pg_dump` for this table alone.
    pub fn quoted(&self) -> String {
        format!(
            "{}.{}",
            escape_identifier(&self.schema),
            escape_identifier(&self.name)
        )
    }

    pub fn label(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }
}

impl Facts {
    pub async fn of(work: &Work, database: &Database) -> Result<Facts> {
        let version: u32 = work.json(database, "SHOW server_version_num").await?;
        ensure!(
            version >= OLDEST_VERSION,
            Problem::conflict("the server is older than PostgreSQL 10: use a dump")
        );
        work.json(database, FACTS).await
    }

    fn labels(&self, is_meant: impl Fn(&Table) -> bool) -> Option<String> {
        Some(some_of(
            self.tables
                .iter()
                .filter(|table| is_meant(table))
                .map(Table::label),
        ))
        .filter(|it| !it.is_empty())
    }

    /// Notes what a copy leaves behind.
    pub fn note_omissions(&self, work: &Work) {
        if !self.other_databases.is_empty() {
            work.note(format!(
                "These other databases are not copied: {}.",
                some_of(&self.other_databases)
            ));
        }
        if !self.subscriptions.is_empty() {
            work.note(format!(
                "These subscriptions are not copied: {}.",
                some_of(&self.subscriptions)
            ));
        }
        if self.has_tablespaces {
            work.note("Tablespaces are not copied: all tables and indexes are in the default one.");
        }
    }

    /// Notes what an import changes or leaves behind, and fails with all that forbids it.
    pub async fn check(&self, work: &Work, follows: bool, options: &ImportOptions) -> Result<()> {
        self.note_omissions(work);
        if !self.reads_passwords {
            work.note("The source does not show its roles' passwords, so set them again with ALTER ROLE.");
        }
        let spec = work.status.spec();
        for role in [APP, &spec.superuser]
            .iter()
            .filter(|role| self.roles.iter().any(|other| other == *role))
        {
            work.note(format!(
                "The role {role} is a superuser here, and does not get the source's password."
            ));
        }
        let (mut obstacles, major) = (Vec::new(), self.version / 10_000);
        if major > u32::from(spec.postgres) {
            obstacles.push(format!(
                "the source has PostgreSQL {major}, and this database {}: add --postgres {major}",
                spec.postgres
            ));
        }
        let query = "SELECT json_agg(name) FROM pg_available_extensions";
        let available: Vec<String> = work.json(&work.local("postgres"), query).await?;
        for name in self
            .extensions
            .iter()
            .filter(|name| !available.contains(name) && !options.exclude_extensions.contains(name))
        {
            obstacles.push(format!(
                "the extension {name} is not installed here: install it, or add --exclude-extension {name}"
            ));
        }
        let unreadable = self.labels(|table| !table.is_readable);
        obstacles.extend(unreadable.map(|tables| format!("the source's role cannot read all of {tables}: grant it pg_read_all_data, and BYPASSRLS for tables with policies")));
        if follows {
            obstacles.extend(self.check_replication(work));
        }
        ensure!(obstacles.is_empty(), Problem::conflict(obstacles.join("\n")));
        Ok(())
    }

    fn check_replication(&self, work: &Work) -> impl Iterator<Item = String> {
        if let Some(tables) = self.labels(|table| !table.can_follow && !table.is_sequence) {
            work.note(format!("These tables are unlogged, have no key, or belong to an extension, so the cutover copies them again: {tables}."));
        }
        if self.has_large_objects {
            work.note("The cutover copies all large objects again.");
        }
        let foreign = self.labels(|table| table.can_follow && !table.is_owned);
        let obstacles = [
            self.is_standby
                .then(|| "--follow needs the source's primary, not a standby".to_owned()),
            (!self.is_logical).then(|| "--follow needs wal_level = logical at the source".to_owned()),
            (!self.may_publish)
                .then(|| "--follow needs the right CREATE on the source's database".to_owned()),
            foreign.map(|tables| format!("--follow needs a role that is a member of the owners of {tables}")),
        ];
        obstacles.into_iter().flatten()
    }
}
