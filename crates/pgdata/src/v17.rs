//! The data directory of PostgreSQL 17.

use crate::version::Version;

pub(crate) const VERSION: Version = Version {
    directories: &["pg_wal/summaries"],
    two_phase_file,
    relkind_offset: 115,
};

/// `TwoPhaseFilePath` (twophase.c, 17.12): the name includes how often the counter had wrapped around.
fn two_phase_file(xid: u32, next_full_xid: u64) -> String {
    let age = (next_full_xid as u32).wrapping_sub(xid);
    format!("{:016X}", next_full_xid.wrapping_sub(u64::from(age)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prepared_transaction_keeps_its_file_name_when_the_counter_wraps() {
        for next_full_xid in [0x7_FFFF_FFF1, 0x8_0000_0003] {
            assert_eq!(two_phase_file(0xFFFF_FFF0, next_full_xid), "00000007FFFFFFF0");
        }
    }
}
