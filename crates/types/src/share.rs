//! Shares: the parts into which the pages of a volume are divided.
//!
//! ```text
//!                 0/1
//!         0/2             1/2            share K/N has the stripes whose hash is K modulo N
//!     0/4     2/4     1/4     3/4
//! ```
//! Stores and archives depend on the hash and the stripe, so neither may ever change.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{ForkNumber, PageKey, RelFork};

/// The number of adjacent blocks of a fork that are always in the same share: 16 MB.
pub const STRIPE_BLOCKS: u32 = 2048;

/// A number of shares: 1, 2, 4, 8 or 16.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct ShareCount(u8);

/// A number of shares that is not supported, or a share that does not exist.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidShare {
    #[error("expected 1, 2, 4, 8 or 16 shares")]
    Count,
    #[error("invalid share {0:?}: expected K/N, such as 1/4")]
    Share(String),
}

impl ShareCount {
    pub const ONE: ShareCount = ShareCount(1);
    /// The writer sends its log to three nodes for each share.
    pub const MAX: ShareCount = ShareCount(16);

    pub fn get(self) -> u32 {
        self.0.into()
    }

    pub fn is_one(&self) -> bool {
        *self == ShareCount::ONE
    }

    /// Returns twice this number, unless that is above [`ShareCount::MAX`].
    pub fn doubled(self) -> Option<ShareCount> {
        ShareCount::try_from(self.get() * 2).ok()
    }

    /// Returns the shares of a volume that has this many.
    pub fn shares(self) -> impl Iterator<Item = Share> + Clone {
        (0..self.0).map(move |index| Share { count: self, index })
    }
}

impl Default for ShareCount {
    fn default() -> ShareCount {
        ShareCount::ONE
    }
}

impl TryFrom<u32> for ShareCount {
    type Error = InvalidShare;

    fn try_from(count: u32) -> Result<ShareCount, InvalidShare> {
        let is_valid = |count: &u8| count.is_power_of_two() && *count <= ShareCount::MAX.0;
        let count = u8::try_from(count).ok().filter(is_valid);
        count.map(ShareCount).ok_or(InvalidShare::Count)
    }
}

impl From<ShareCount> for u32 {
    fn from(count: ShareCount) -> u32 {
        count.get()
    }
}

impl FromStr for ShareCount {
    type Err = InvalidShare;

    fn from_str(text: &str) -> Result<ShareCount, InvalidShare> {
        let count: u32 = text.trim().parse().or(Err(InvalidShare::Count))?;
        count.try_into()
    }
}

impl fmt::Display for ShareCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A part of a volume's pages, written `K/N`. Wider shares sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Share {
    count: ShareCount,
    index: u8,
}

impl Share {
    /// All pages.
    pub const WHOLE: Share = Share {
        count: ShareCount::ONE,
        index: 0,
    };

    /// Returns share `index` of `count`, if there is one. The first one has the index 0.
    pub fn new(index: u32, count: ShareCount) -> Option<Share> {
        count.shares().find(|share| share.index() == index)
    }

    /// Returns the narrowest share that a page is in. Every share has the transaction state and the init forks, so that any member can
    /// serve an attach: for these, the result is [`None`].
    ///
    /// Database, tablespace and fork are not hashed, so a member can copy a database from its own pages.
    pub fn of(page: &PageKey) -> Option<Share> {
        match *page {
            PageKey::Relation { rel, block } if rel.fork != ForkNumber::Init => Some(Share {
                count: ShareCount::MAX,
                index: (hash(rel.rel.rel, block / STRIPE_BLOCKS) % u64::from(ShareCount::MAX.0)) as u8,
            }),
            PageKey::Relation { .. } | PageKey::Slru { .. } => None,
        }
    }

    pub fn index(self) -> u32 {
        self.index.into()
    }

    pub fn count(self) -> ShareCount {
        self.count
    }

    pub fn is_whole(&self) -> bool {
        *self == Share::WHOLE
    }

    /// Whether this share has every page of `other`.
    pub fn covers(self, other: Share) -> bool {
        self.count <= other.count && other.index % self.count.0 == self.index
    }

    /// Whether one of the two covers the other. Otherwise they have only what all shares have.
    pub fn overlaps(self, other: Share) -> bool {
        self.covers(other) || other.covers(self)
    }

    /// Whether `other` may have been split off this share. A split leaves the half with the same index to the former holders.
    pub fn may_have_covered(self, other: Share) -> bool {
        let counts = std::iter::successors(Some(ShareCount::ONE), |count| count.doubled());
        let mut wider = counts.filter_map(|count| Share::new(self.index(), count));
        !self.overlaps(other) && wider.any(|share| share.covers(other))
    }

    /// Returns the two shares that a split makes of this one. The first has the same index.
    pub fn halves(self) -> Option<[Share; 2]> {
        let count = self.count.doubled()?;
        Some([self.index, self.index + self.count.0].map(|index| Share { count, index }))
    }

    pub fn holds(self, page: &PageKey) -> bool {
        self.is_whole() || Share::of(page).is_none_or(|share| self.covers(share))
    }

    pub fn holds_block(self, fork: RelFork, block: u32) -> bool {
        self.holds(&PageKey::Relation { rel: fork, block })
    }

    /// Returns a number from 0 to 30 for stored and sent forms. It is 0 for [`Share::WHOLE`].
    pub fn number(self) -> u8 {
        self.count.0 + self.index - 1
    }

    /// The inverse of [`Share::number`].
    pub fn from_number(number: u32) -> Option<Share> {
        let place = number.checked_add(1)?;
        let count = ShareCount::try_from(1 << place.ilog2()).ok()?;
        Share::new(place - count.get(), count)
    }
}

/// The finalizer of SplitMix64.
fn hash(relation: u32, stripe: u32) -> u64 {
    let mut bits = u64::from(relation) << 32 | u64::from(stripe);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

impl FromStr for Share {
    type Err = InvalidShare;

    fn from_str(text: &str) -> Result<Share, InvalidShare> {
        let parts = text.split_once('/');
        let share = parts.and_then(|(index, count)| Share::new(index.parse().ok()?, count.parse().ok()?));
        share.ok_or_else(|| InvalidShare::Share(text.to_owned()))
    }
}

impl TryFrom<String> for Share {
    type Error = InvalidShare;

    fn try_from(text: String) -> Result<Share, InvalidShare> {
        text.parse()
    }
}

impl From<Share> for String {
    fn from(share: Share) -> String {
        share.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RelFileNode, SlruKind};

    fn page(rel: u32, fork: ForkNumber, block: u32) -> PageKey {
        PageKey::relation(
            RelFileNode {
                spc: 1663,
                db: 5,
                rel,
            },
            fork,
            block,
        )
    }

    fn all_shares() -> impl Iterator<Item = Share> {
        (0..).map_while(Share::from_number)
    }

    #[test]
    fn golden_shares_of_pages() {
        let index = |(rel, block)| Share::of(&page(rel, ForkNumber::Main, block)).unwrap().index();
        let pages = [
            (1259, 0),
            (16384, 0),
            (16384, 2047),
            (16384, 2048),
            (16385, 0),
            (u32::MAX, u32::MAX),
        ];
        assert_eq!(pages.map(index), [14, 14, 14, 14, 0, 8]);
    }

    #[test]
    fn a_page_is_in_exactly_one_half_of_its_share() {
        for key in (0..200).map(|number| page(16384 + number % 7, ForkNumber::Main, number * 1000)) {
            for share in all_shares() {
                let Some(halves) = share.halves() else { continue };
                let holding = halves.iter().filter(|half| half.holds(&key)).count();
                assert_eq!(holding, usize::from(share.holds(&key)), "{key} in {share}");
                assert!(
                    halves
                        .iter()
                        .all(|half| share.covers(*half) && !half.covers(share))
                );
            }
        }
    }

    #[test]
    fn a_share_comes_from_the_holders_of_its_ancestors() {
        let eighths = ShareCount(8).shares();
        let sources = eighths.filter(|share| share.may_have_covered("7/8".parse().unwrap()));
        assert_eq!(Vec::from_iter(sources.map(Share::index)), [0, 1, 3]);
    }

    #[test]
    fn the_share_of_a_page_depends_on_neither_database_nor_fork() {
        let elsewhere = RelFileNode {
            spc: 99,
            db: 77,
            rel: 16390,
        };
        for block in (0..50).map(|stripe| stripe * STRIPE_BLOCKS) {
            let moved = PageKey::relation(elsewhere, ForkNumber::VisibilityMap, block);
            assert_eq!(
                Share::of(&moved),
                Share::of(&page(16390, ForkNumber::Main, block))
            );
        }
    }

    #[test]
    fn every_share_has_init_forks_and_transaction_state() {
        let clog = PageKey::Slru {
            kind: SlruKind::from_number(0).unwrap(),
            page: 3,
        };
        assert!(all_shares().all(|share| share.holds(&clog) && share.holds(&page(9, ForkNumber::Init, 0))));
    }

    #[test]
    fn a_table_of_100_gb_is_spread_evenly() {
        for share in ShareCount::MAX.shares() {
            let stripes = (0..6400).map(|stripe| page(16384, ForkNumber::Main, stripe * STRIPE_BLOCKS));
            let held = stripes.filter(|key| share.holds(key)).count();
            assert!((340..460).contains(&held), "{share} has {held} of 6400 stripes");
        }
    }

    #[test]
    fn shares_survive_their_numbers_and_their_text() {
        assert_eq!(all_shares().count(), 31);
        assert_eq!(Share::WHOLE.number(), 0);
        for share in all_shares() {
            assert_eq!(Share::from_number(share.number().into()), Some(share));
            assert_eq!(share.to_string().parse(), Ok(share));
        }
        assert_eq!(Share::from_number(u32::MAX), None);
        for text in ["2/2", "0/3", "0/32", "1", "-1/2", ""] {
            assert!(text.parse::<Share>().is_err(), "{text}");
        }
        for text in ["0", "3", "32", "258", "two"] {
            assert_eq!(text.parse::<ShareCount>(), Err(InvalidShare::Count));
        }
    }
}
