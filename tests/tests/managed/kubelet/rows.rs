//! A client outside the guest that knows only the database's URI.

use std::process::Command;

use deployment::{Binaries, capture};

use crate::kubelet::{STEP_TIMEOUT, wait_for};

const BATCH_ROWS: u32 = 100;

pub struct Rows {
    uri: String,
    /// The rows from 1 to this one were acknowledged. None of them is ever sent again.
    committed: u32,
}

impl Rows {
    pub fn create(uri: String) -> Rows {
        let rows = Rows { uri, committed: 0 };
        rows.query(
            "the table exists",
            "CREATE TABLE IF NOT EXISTS numbers (n int PRIMARY KEY, digest text)",
        );
        rows
    }

    pub fn commit_more(&mut self) {
        let (first, last) = (self.committed + 1, self.committed + BATCH_ROWS);
        let insert = format!(
            "INSERT INTO numbers SELECT n, md5(n::text) FROM generate_series({first}, {last}) n ON CONFLICT DO NOTHING"
        );
        self.query(&format!("{last} rows are committed"), &insert);
        self.committed = last;
    }

    pub fn check(&self) {
        let select =
            "SELECT count(*), count(DISTINCT n), min(n), max(n) FROM numbers WHERE digest = md5(n::text)";
        let found = self.query("the rows are read", select);
        assert_eq!(found.trim(), format!("{0}|{0}|1|{0}", self.committed));
        println!("all {} rows are there", self.committed);
    }

    /// Repeats a statement until it succeeds.
    fn query(&self, what: &str, statement: &str) -> String {
        let mut psql = Command::new("timeout");
        psql.arg(STEP_TIMEOUT.as_secs().to_string());
        psql.arg(Binaries::locate().postgres("psql"));
        psql.args(["-XAtq", "--command", statement, &self.uri]);
        let mut output = None;
        wait_for(what, || {
            match capture(&mut psql) {
                Ok(text) => output = Some(text),
                Err(error) => println!("{}", error.to_string().replace(&self.uri, "URI")),
            }
            output.is_some()
        });
        output.unwrap()
    }
}
