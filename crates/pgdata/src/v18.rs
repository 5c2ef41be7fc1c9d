//! The data directory of PostgreSQL 18.

use crate::v17;
use crate::version::Version;

pub(crate) const VERSION: Version = Version {
    relkind_offset: 119, // `relallfrozen` is new
    ..v17::VERSION
};
