//! The pages of settings and SQL objects.

use postgres::Client;

use super::page::{Page, code, prose, sentence};

const SETTINGS: &str = "
    SELECT context, name, vartype, boot_val, unit,
           coalesce(min_val || ' to ' || max_val, '`' || array_to_string(enumvals, '`, `') || '`'), short_desc, extra_desc
      FROM pg_settings WHERE name ^@ 'pg_quorum.' ORDER BY name COLLATE \"C\"";
const CONTEXTS: [(&str, &str); 7] = [
    ("postmaster", "Settings that need a restart"),
    ("sighup", "Settings that need a reload"),
    (
        "superuser-backend",
        "Settings that a superuser can give when connecting",
    ),
    ("backend", "Settings that any user can give when connecting"),
    ("superuser", "Settings that a superuser can change in a session"),
    ("user", "Settings that any user can change in a session"),
    ("internal", "Read-only settings"),
];
const VIEWS: &str = "
    SELECT oid::regclass::text, obj_description(oid, 'pg_class'),
           CASE WHEN has_table_privilege('public', oid, 'SELECT') THEN 'all roles'
                WHEN has_table_privilege('pg_monitor', oid, 'SELECT') THEN '`pg_monitor`' ELSE 'superusers' END
      FROM pg_class WHERE relnamespace = 'quorum'::regnamespace AND relkind = 'v' ORDER BY relname";
const COLUMNS: &str = "
    SELECT attrelid::regclass::text, attname::text, format_type(atttypid, atttypmod), col_description(oid, attnum)
      FROM pg_attribute JOIN pg_class ON oid = attrelid
     WHERE relnamespace = 'quorum'::regnamespace AND attnum > 0 ORDER BY attnum";
const FUNCTIONS: &str = "
    SELECT 'quorum.' || proname, pg_get_function_arguments(oid), pg_get_function_result(oid), obj_description(oid, 'pg_proc'),
           CASE WHEN has_function_privilege('public', oid, 'EXECUTE') THEN 'all roles'
                WHEN has_function_privilege('pg_monitor', oid, 'EXECUTE') THEN '`pg_monitor`' ELSE 'superusers' END
      FROM pg_proc WHERE pronamespace = 'quorum'::regnamespace ORDER BY proname, oid";

pub fn settings(client: &mut Client) -> Page {
    let mut page = Page::new("settings", "Settings", "`pg_settings`");
    page.add("These are the extension's parameters, with their built-in defaults. To change a database's parameters, see\n[its settings](../databases/settings.md).");
    let settings = rows::<8>(client, SETTINGS);
    for (context, title) in CONTEXTS {
        let settings = Vec::from_iter(settings.iter().filter(|row| row[0] == context).cloned());
        if !settings.is_empty() {
            page.add(format!("## {title}\n\nTheir context is `{context}`."));
        }
        let rows = settings
            .into_iter()
            .map(|[_, name, kind, default, unit, range, short, extra]| {
                [
                    code(name),
                    kind,
                    code(default),
                    unit,
                    range,
                    format!("{} {}", sentence(&short), sentence(&extra)),
                ]
            });
        page.table(
            ["setting", "type", "default", "unit", "range", "description"],
            rows,
        );
    }
    page
}

pub fn sql(client: &mut Client) -> Page {
    let mut page = Page::new(
        "sql",
        "SQL views and functions",
        "the extension's catalog entries",
    );
    page.add("`CREATE EXTENSION pg_quorum` creates these objects in the schema `quorum`.");
    page.add("## Views");
    let columns = rows::<4>(client, COLUMNS);
    for [view, comment, roles] in rows(client, VIEWS) {
        page.add(format!("### {view}"));
        page.add(summary(&comment, &roles));
        let columns = columns.iter().filter(|row| row[0] == view);
        page.table(
            ["column", "type", "description"],
            columns.map(|[_, name, kind, comment]| [code(name), code(kind), prose(comment)]),
        );
    }
    page.add("## Functions");
    let mut others = Vec::new();
    for [name, arguments, result, comment, roles] in rows(client, FUNCTIONS) {
        if comment.is_empty() {
            others.push([code(name), code(arguments), code(result), roles]);
        } else {
            page.add(format!(
                "### {name}\n\n```text\n{name}({arguments})\n  RETURNS {result}\n```"
            ));
            page.add(summary(&comment, &roles));
        }
    }
    page.add("## Functions that the views use");
    page.table(["function", "arguments", "result", "available to"], others);
    page
}

fn summary(comment: &str, roles: &str) -> String {
    let mut text = format!("{} Available to {roles}.", sentence(comment))
        .trim()
        .to_owned();
    text[..1].make_ascii_uppercase();
    text
}

/// Returns the rows of a query with columns of text. Null is empty.
fn rows<const N: usize>(client: &mut Client, query: &str) -> Vec<[String; N]> {
    let rows = client.query(query, &[]).expect(query);
    rows.iter()
        .map(|row| std::array::from_fn(|column| row.get::<_, Option<String>>(column).unwrap_or_default()))
        .collect()
}
