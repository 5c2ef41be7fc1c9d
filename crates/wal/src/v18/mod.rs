//! PostgreSQL 18, as of the source of 18.6. It has the same kinds of records as 17.
//!
//! `xl_heap_inplace` ends with invalidation messages. They concern a standby's caches, but no page.

use crate::v17;
use crate::version::Version;

pub(crate) const VERSION: Version = Version {
    page_magic: 0xD118,
    control_version: 1800,
    catalog_version: 202_506_291,
    control_crc_offset: 292, // `default_char_signedness` is new
    statistics_item_bytes: 16,
    vacuum_clears_cycle_id: true,
    ..v17::VERSION
};
