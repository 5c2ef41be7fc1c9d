//! Whether the library can run in the server's minor release.

use crate::pg::config;
use crate::pg::version::{MAJOR, OLDEST_MINOR};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    TooOld,
    /// The redo oracle does not run with this release, and minor releases have changed the WAL before.
    Untested {
        advice: &'static str,
    },
    Tested,
}

impl Support {
    pub fn of_this_server() -> Support {
        Support::of(
            config::get_number("server_version_num"),
            OLDEST_MINOR,
            MAJOR.tested_minor().into(),
        )
    }

    fn of(server_version_num: u64, oldest: u64, tested: u64) -> Support {
        match server_version_num % 10_000 {
            minor if minor < oldest => Support::TooOld,
            minor if minor < tested => Support::Untested {
                advice: "update the server's package",
            },
            minor if minor > tested => Support::Untested {
                advice: "check for a newer version of pg_quorum",
            },
            _ => Support::Tested,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_release_but_the_tested_one_is_refused_or_gets_a_warning() {
        let of = |number| Support::of(number, 13, 20);
        assert_eq!([of(150_012), of(150_020)], [Support::TooOld, Support::Tested]);
        for (number, word) in [(150_013, "update"), (150_019, "update"), (150_021, "newer")] {
            assert!(matches!(of(number), Support::Untested { advice } if advice.contains(word)));
        }
    }
}
