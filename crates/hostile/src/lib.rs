//! Hostile input for all code that reads bytes from outside, and the properties that must hold for any such input.
//!
//! Each function of [`TARGETS`] accepts any bytes and panics if a property is violated: if a decoder or a redo routine
//! panics, hangs or makes more of its input than the input can hold, or if an error does not say where it occurred. The
//! fuzzers (`fuzz/`) and the tests of this crate run the same functions, so a finding is a file that stays with the
//! tests.
//!
//! This crate defines the meaning of an input: see [`RecordCase`] for records, and the targets for the rest.

mod bytes_in;
mod pages;
mod record_case;
mod redo;
mod stored;
mod wal;

pub use record_case::{CaseBlock, CaseImage, RecordCase, StartPage, major_bits};
pub use redo::{apply, check_case, decode, image};
pub use stored::{control, segment_meta};
pub use wal::{as_wal, split};

use types::{ClusterFacts, Lsn};

/// Accepts any bytes, and panics if a property is violated.
pub type Target = fn(&[u8]);

/// The fuzz targets, under the names of the fuzzers.
pub const TARGETS: [(&str, Target); 6] = [
    ("apply", apply),
    ("control", control),
    ("decode", decode),
    ("image", image),
    ("segment_meta", segment_meta),
    ("split", split),
];

/// The cluster to which the WAL in this crate belongs.
pub const FACTS: ClusterFacts = ClusterFacts {
    system_identifier: 7_400_000_000_000_000_000,
    timeline: 1,
    wal_segment_bytes: 1 << 20,
    data_checksums: false,
    pg_control_version: 1300,
    catalog_version: 202_209_061,
    pg_major: types::PgMajor::V15,
};

/// Start of the records that are not part of a stream, above the LSN of any page of a young cluster.
pub const RECORD_START: Lsn = Lsn(0x40_0000_0028);
