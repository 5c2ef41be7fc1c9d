//! The sessions of the load. Each has its own objects and knows what they must contain.

mod databases;
mod large_objects;
mod maintenance;
mod rows;
mod sequences;
mod tables;

use postgres::Client;
use rand::rngs::StdRng;

use crate::crash::session::Session;

pub use databases::Databases;
pub use large_objects::LargeObjects;
pub use maintenance::Maintenance;
pub use rows::Rows;
pub use sequences::Sequences;
pub use tables::Tables;

/// A user of the database that remembers the outcome of each change.
pub trait Actor: Send {
    fn name(&self) -> String;

    /// Does one piece of work. The connection may end at any moment.
    fn work(&mut self, session: &mut Session, random: &mut StdRng);

    /// Checks after a disaster that all acknowledged changes are there, and that a change in doubt is there as a whole
    /// or not at all.
    ///
    /// # Panics
    /// If this is not the case.
    fn check(&mut self, client: &mut Client);

    /// Finishes what a disaster has left half done, so that everything can be locked and checked.
    fn tidy(&mut self, _client: &mut Client, _random: &mut StdRng) {}
}

/// The type and the function that all rows come from: the columns other than `k` and `v` follow from these two. Three
/// out of four increments of `v` change nothing that is indexed. Some rows are stored out of line.
pub const CONTENT: &str = "\
    CREATE TYPE shape AS (k int, v int, h int, tags int[], span int4range, word text, day int, pad text); \
    CREATE FUNCTION content(k int, v int) RETURNS SETOF shape LANGUAGE sql IMMUTABLE AS $$ \
        SELECT k, v, k * 31 + v / 4, ARRAY[k % 50, v / 4 % 20], int4range(k, k + v / 4 % 40 + 1), \
               (k % 300) || '-' || v / 4, k / 20, \
               (SELECT string_agg(md5(k || ' ' || v || ' ' || g), '') \
                  FROM generate_series(1, (k + v) % 20 + CASE WHEN (k + v) % 50 = 0 THEN 200 ELSE 0 END) g) $$";

/// The access methods, each with the column to index.
pub const INDEXES: [(&str, &str); 6] = [
    ("hash", "h"),
    ("gin", "tags"),
    ("gist", "span"),
    ("spgist", "word"),
    ("brin", "day"),
    ("btree", "h"),
];

/// Returns the keys of all rows that differ from what [`CONTENT`] makes of their `k` and `v`.
pub fn wrong_rows(client: &mut Client, table: &str) -> String {
    pg_quorum_tests::sql::value(
        client,
        &format!(
            "SELECT coalesce(string_agg(t.k::text, ', '), '') FROM {table} t, LATERAL content(t.k::int, t.v) c \
              WHERE t::text <> c::text"
        ),
    )
}
