//! Keeps credentials until a third of their life is over, or their authority has changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::Result;
use parking_lot::Mutex;
use time::{Duration, OffsetDateTime};

#[expect(clippy::disallowed_methods, reason = "credentials expire by the wall clock")]
pub fn now() -> OffsetDateTime {
    OffsetDateTime::now_utc()
}

/// The conditions under which a credential is requested.
#[derive(Clone)]
pub struct Terms {
    pub now: OffsetDateTime,
    pub lifetime: Duration,
    /// The modification times of the authorities' files.
    pub stamp: Vec<Option<SystemTime>>,
}

impl Terms {
    pub fn current(lifetime: Duration, files: &[PathBuf]) -> Terms {
        let stamp = files.iter().map(|file| file.metadata().ok()?.modified().ok());
        Terms {
            now: now(),
            lifetime,
            stamp: stamp.collect(),
        }
    }

    pub fn expiry(&self) -> OffsetDateTime {
        self.now + self.lifetime
    }

    fn first_third(&self) -> Range<OffsetDateTime> {
        self.now..self.now + self.lifetime / 3
    }
}

/// Credentials by their holder, with the terms under which they were issued.
pub struct Renewed<K, V>(Mutex<BTreeMap<K, (V, Terms)>>);

impl<K: Ord, V: Clone> Renewed<K, V> {
    pub fn new() -> Self {
        Renewed(Mutex::default())
    }

    /// Returns the holder's credential, after issuing it if that is due. While only the authority's change makes it due, a
    /// failure leaves the old one in use, because the authority's files are replaced one by one.
    pub fn get(&self, holder: K, terms: &Terms, issue: impl FnOnce() -> Result<V>) -> Result<V> {
        let mut all = self.0.lock();
        // Another thread may have issued it after `terms` were read.
        let now = now();
        let young = all
            .get(&holder)
            .filter(|(_, issued)| issued.first_third().contains(&now));
        if let Some((credential, issued)) = young
            && issued.stamp == terms.stamp
        {
            return Ok(credential.clone());
        }
        match (issue(), young) {
            (Ok(credential), _) => {
                all.insert(holder, (credential.clone(), terms.clone()));
                Ok(credential)
            }
            (Err(_), Some((old, _))) => Ok(old.clone()),
            (Err(error), None) => Err(error),
        }
    }

    pub fn forget(&self, holder: &K) {
        self.0.lock().remove(holder);
    }

    pub fn forget_all(&self, is_gone: impl Fn(&K) -> bool) {
        self.0.lock().retain(|holder, _| !is_gone(holder));
    }
}
