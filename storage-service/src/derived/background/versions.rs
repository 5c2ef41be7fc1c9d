//! Finds out how long each stored version of a page is needed.

use std::collections::BTreeMap;

use types::Lsn;

use crate::derived::pages::chain::Chain;
use crate::derived::state::meta_key::MetaRange;
use crate::derived::store::{Space, StoreError, StoreView};

/// The versions of one page, each with its base if it is a chain.
pub struct Versions(BTreeMap<Lsn, Option<Lsn>>);

impl Versions {
    pub fn of_page(view: &dyn StoreView, key: &[u8]) -> Result<Versions, StoreError> {
        let all = MetaRange::of_key(key);
        let lsns = view
            .versions(Space::Pages, &all.from, &all.to)
            .map(|version| Ok(version?.lsn));
        Versions::read(view, key, &lsns.collect::<Result<Vec<_>, StoreError>>()?)
    }

    /// Takes the LSNs of all versions, in order. The oldest one is not read, because it has no base to keep.
    pub fn read(view: &dyn StoreView, key: &[u8], lsns: &[Lsn]) -> Result<Versions, StoreError> {
        let mut versions = BTreeMap::new();
        for &lsn in lsns {
            let stored = match versions.is_empty() {
                true => Ok(None),
                false => view.newest(Space::Pages, key, lsn),
            };
            let base = match stored {
                // Nothing can be built from it.
                Err(StoreError::Damaged(_)) => None,
                stored => stored?.and_then(|(_, stored)| Some(Chain::parse(&stored)?.base)),
            };
            versions.insert(lsn, base);
        }
        Ok(Versions(versions))
    }

    /// Adds a version that is about to be stored.
    pub fn insert(&mut self, lsn: Lsn, base: Option<Lsn>) {
        self.0.insert(lsn, base);
    }

    /// Returns each version with the position from which on no read needs it, if that is at or below `at`. A base is needed as long as
    /// its chains.
    pub fn replaced_by(&self, at: Lsn) -> Vec<(Lsn, Lsn)> {
        let (mut needed_until, mut next) = (BTreeMap::new(), Lsn::MAX);
        let mut replaced = Vec::new();
        for (&lsn, &base) in self.0.iter().rev() {
            let until = needed_until.get(&lsn).copied().unwrap_or(next);
            if let Some(base) = base {
                needed_until.entry(base).or_insert(until);
            }
            replaced.extend((until <= at).then_some((lsn, until)));
            next = lsn;
        }
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_is_needed_as_long_as_its_last_chain() {
        let versions = |all: &[(u64, Option<u64>)]| {
            Versions(all.iter().map(|(lsn, base)| (Lsn(*lsn), base.map(Lsn))).collect())
        };
        let replaced = |versions: Versions, at| {
            Vec::from_iter(
                versions
                    .replaced_by(Lsn(at))
                    .into_iter()
                    .map(|(lsn, until)| (lsn.0, until.0)),
            )
        };
        let chains = [(1, None), (2, Some(1)), (3, Some(1))];
        assert_eq!(replaced(versions(&chains), 9), [(2, 3)]);
        let then_an_image = [&chains[..], &[(4, None)]].concat();
        assert_eq!(replaced(versions(&then_an_image), 9), [(3, 4), (2, 3), (1, 4)]);
        // An interrupted round has left a later chain.
        assert_eq!(replaced(versions(&[(1, None), (2, None), (3, Some(1))]), 2), []);
    }
}
