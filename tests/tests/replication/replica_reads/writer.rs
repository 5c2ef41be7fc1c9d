//! The load on the writer. Each table has one session that changes it and records its history.

use std::ops::Range;

use pg_quorum_tests::sql;
use postgres::Client;
use rand::random_range;

use crate::replica_reads::history::{GROUPS, Row, Rows, TableHistory};

/// The columns that follow from `value`. Keys are wide, so that index pages split often.
const COLUMNS: [(&str, &str); 8] = [
    (
        "label text",
        "lpad((value % GROUPS)::text, 2, '0') || repeat(md5(value::text), 4)",
    ),
    ("bucket int", "value % GROUPS"),
    ("tags int[]", "ARRAY[value % GROUPS, 100 + value % 1000, -1]"),
    ("place point", "point(value % GROUPS, value)"),
    ("spot point", "point(value % GROUPS, value)"),
    ("zone int", "value % GROUPS"),
    ("mark int", "value % GROUPS"),
    // A few rows have a value in the TOAST table.
    (
        "body text",
        "repeat(md5(value::text), CASE WHEN value % 97 = 0 THEN 100 ELSE 1 END)",
    ),
];

const INDEXES: [(&str, &str); 7] = [
    ("btree", "(label) INCLUDE (id, value)"),
    ("hash", "(bucket)"),
    ("gin", "(tags) WITH (gin_pending_list_limit = 64)"),
    ("gist", "(place)"),
    ("spgist", "(spot)"),
    ("brin", "(zone) WITH (pages_per_range = 2)"),
    ("bloom", "(mark)"),
];

pub struct TableWriter<'a> {
    client: Client,
    history: &'a TableHistory,
    rows: Rows,
    rebuilds: usize,
}

impl<'a> TableWriter<'a> {
    /// Creates the table with this many rows.
    pub fn create(client: Client, history: &'a TableHistory, rows: i32) -> TableWriter<'a> {
        let mut writer = TableWriter {
            client,
            history,
            rows: Rows::new(),
            rebuilds: 0,
        };
        writer.execute("BEGIN; INSERT INTO versions VALUES ('$t', 0)");
        writer.create_table();
        writer.upsert(0..rows);
        writer.commit();
        writer
    }

    /// Runs statements in which `$t` stands for the table.
    pub fn execute(&mut self, statements: &str) {
        sql::execute(&mut self.client, &statements.replace("$t", self.history.table));
    }

    fn number(&mut self, query: &str) -> i64 {
        let text = sql::value(&mut self.client, &query.replace("$t", self.history.table));
        text.parse().expect("a number")
    }

    fn create_table(&mut self) {
        let columns = COLUMNS.map(|(column, value)| format!("{column} GENERATED ALWAYS AS ({value}) STORED"));
        let columns = columns.join(", ").replace("GROUPS", &GROUPS.to_string());
        self.execute(&format!(
            "CREATE TABLE $t (id int PRIMARY KEY, value int, weight int, {columns}); \
             ALTER TABLE $t ALTER body SET STORAGE EXTERNAL"
        ));
        for (method, keys) in INDEXES {
            self.execute(&format!("CREATE INDEX $t_{method} ON $t USING {method} {keys}"));
        }
    }

    fn commit(&mut self) {
        let before = self.number("SELECT pg_current_wal_insert_lsn() - '0/0'");
        let number = self.history.add(&self.rows, before);
        self.execute(&format!(
            "UPDATE versions SET number = {number} WHERE name = '$t'; COMMIT"
        ));
        let after = self.number("SELECT quorum.durable_lsn() - '0/0'");
        self.history.note_committed(number, after);
    }

    fn upsert(&mut self, ids: Range<i32>) {
        let mut values = Vec::new();
        for id in ids {
            let (value, weight) = (random_range(0..1_000_000), random_range(0..1000));
            self.rows.insert(id, Row { value, weight });
            values.push(format!("({id}, {value}, {weight})"));
        }
        self.execute(&format!(
            "INSERT INTO $t VALUES {} ON CONFLICT (id) DO UPDATE SET value = excluded.value, weight = excluded.weight",
            values.join(", ")
        ));
    }

    fn delete(&mut self, ids: Range<i32>) {
        self.rows.retain(|id, _| !ids.contains(id));
        self.execute(&format!("DELETE FROM $t WHERE {}", condition(&ids)));
    }

    /// Changes a few rows with IDs below `limit`, in one transaction.
    pub fn change_some(&mut self, limit: i32) {
        self.execute("BEGIN");
        for _ in 0..4 {
            let first = random_range(0..limit);
            let ids = first..first + random_range(1..5);
            let these = condition(&ids);
            match random_range(0..8) {
                0 => self.delete(ids),
                // The lock and the update make a multixact.
                1 => self.execute(&format!(
                    "SELECT FROM $t WHERE {these} FOR SHARE; SAVEPOINT s; \
                     UPDATE $t SET value = value + 1 WHERE {these}; ROLLBACK TO s"
                )),
                2..=4 => {
                    self.rows.range_mut(ids).for_each(|(_, row)| row.weight += 1);
                    self.execute(&format!("UPDATE $t SET weight = weight + 1 WHERE {these}"));
                }
                _ => self.upsert(ids),
            }
        }
        self.commit();
    }

    pub fn fill(&mut self, ids: Range<i32>) {
        self.execute("BEGIN");
        self.upsert(ids);
        self.commit();
    }

    pub fn delete_from(&mut self, first: i32) {
        self.execute("BEGIN");
        self.delete(first..i32::MAX);
        self.commit();
    }

    /// Returns whether the table has become shorter.
    pub fn vacuum(&mut self) -> bool {
        let size = "SELECT pg_relation_size('$t')";
        let before = self.number(size);
        self.execute(&format!("VACUUM (FREEZE {}) $t", rand::random_bool(0.3)));
        self.number(size) < before
    }

    /// Gives the table or its indexes new files, each time in another way.
    pub fn rebuild(&mut self) {
        // Without the lock, an old snapshot on any standby could use a new index that lacks its rows.
        self.execute("BEGIN; LOCK TABLE $t");
        match self.rebuilds % 5 {
            0 => self.execute("CLUSTER $t USING $t_pkey"),
            1 => {
                self.rows.clear();
                self.execute("TRUNCATE $t");
            }
            2 => self.execute("REINDEX TABLE $t; SAVEPOINT s; TRUNCATE $t; ROLLBACK TO s"),
            3 => self.execute("ALTER TABLE $t ADD extra float DEFAULT random(); ALTER TABLE $t DROP extra"),
            _ => {
                self.rows.clear();
                self.execute("DROP TABLE $t");
                self.create_table();
            }
        }
        self.rebuilds += 1;
        self.commit();
    }

    /// Returns how many bytes of log the slowest replica has yet to replay.
    pub fn replica_lag_bytes(&mut self) -> i64 {
        self.number("SELECT coalesce(max(pg_current_wal_lsn() - replay_lsn), 0) FROM pg_stat_replication")
    }
}

fn condition(ids: &Range<i32>) -> String {
    format!("id >= {} AND id < {}", ids.start, ids.end)
}
