//! The writer's own read point: the lowest LSN at which it still reads pages.
//!
//! Storage keeps what is needed to read there, and nothing older: the read point follows the VDL unless a request is in
//! progress.

use std::collections::BTreeMap;
use std::sync::Mutex;

use types::Lsn;

/// The LSNs of the requests in progress.
#[derive(Debug, Default)]
pub struct ReadPoints {
    under_way: Mutex<BTreeMap<Lsn, usize>>,
}

/// One request. Its LSN stays readable until this is dropped.
#[derive(Debug)]
pub struct RequestedLsn<'a> {
    points: &'a ReadPoints,
    lsn: Lsn,
}

impl ReadPoints {
    /// Begins a request at the LSN that `lsn` returns. `lsn` is called under the lock, so that no higher read point is
    /// reported in the meantime.
    pub fn begin(&self, lsn: impl FnOnce() -> Lsn) -> RequestedLsn<'_> {
        let mut under_way = self.lock();
        let lsn = lsn();
        *under_way.entry(lsn).or_default() += 1;
        RequestedLsn { points: self, lsn }
    }

    /// Returns the lowest LSN in use, but no more than `vdl` returns.
    pub fn lowest(&self, vdl: impl FnOnce() -> Lsn) -> Lsn {
        let under_way = self.lock();
        let vdl = vdl();
        under_way
            .first_key_value()
            .map_or(vdl, |(lowest, _)| vdl.min(*lowest))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<Lsn, usize>> {
        self.under_way.lock().expect("holders only count, so none panics")
    }
}

impl RequestedLsn<'_> {
    pub fn lsn(&self) -> Lsn {
        self.lsn
    }
}

impl Drop for RequestedLsn<'_> {
    fn drop(&mut self) {
        let mut under_way = self.points.lock();
        if let Some(count) = under_way.get_mut(&self.lsn) {
            *count -= 1;
            if *count == 0 {
                under_way.remove(&self.lsn);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_point_waits_for_the_oldest_request_under_way() {
        let points = ReadPoints::default();
        assert_eq!(points.lowest(|| Lsn(100)), Lsn(100));
        let older = points.begin(|| Lsn(100));
        let newer = points.begin(|| Lsn(200));
        assert_eq!(points.lowest(|| Lsn(300)), Lsn(100));
        drop(older);
        assert_eq!(points.lowest(|| Lsn(300)), Lsn(200));
        drop(newer);
        assert_eq!(points.lowest(|| Lsn(300)), Lsn(300));
    }
}
