//! The operations on a database's quota and shares. None of them needs a writer.

use api::{Change, DatabaseName, Problem};

use super::Service;
use super::change::require_complete;
use crate::record::{Record, Stage};
use crate::volumes::{WantedShares, check_quota};

impl Service {
    /// Checks the quota and the shares of a change, and changes nothing.
    pub async fn check_storage(&self, name: &DatabaseName, change: &Change) -> Result<(), Problem> {
        check_quota(change.quota_bytes)?;
        let Some(wanted) = WantedShares::parse(change.shares, change.without_archive)? else {
            return Ok(());
        };
        let volume = self.find(name).await?.volume;
        self.parts.volumes.check_split(volume, wanted).await
    }

    /// Sets the quota, unless the database has this one. With 0, it has none.
    pub async fn ensure_quota(&self, name: &DatabaseName, quota_bytes: u64) -> Result<(), Problem> {
        check_quota(Some(quota_bytes))?;
        self.in_turn(name, move |service, name| async move {
            let (volumes, volume) = (&service.parts.volumes, service.find(&name).await?.volume);
            if volumes.current_layout(volume).await?.quota_bytes.unwrap_or(0) == quota_bytes {
                return Ok(());
            }
            volumes.set_quota(volume, quota_bytes).await
        })
        .await
    }

    /// Begins a split, unless the database has at least these shares. Growth may have added some.
    pub async fn ensure_shares(&self, name: &DatabaseName, wanted: WantedShares) -> Result<(), Problem> {
        self.in_turn(name, move |service, name| async move {
            let (volumes, record) = (&service.parts.volumes, service.find(&name).await?.record());
            if volumes.current_layout(record.volume).await?.share_count >= wanted.count.get() {
                return Ok(());
            }
            require_complete(&record)?;
            volumes.check_split(record.volume, wanted).await?;
            volumes.begin_split(record.volume, wanted.count).await
        })
        .await
    }

    /// Checks that an existing database is the one that a request would create.
    pub(super) async fn require_same_storage(
        &self,
        record: &Record,
        quota_bytes: Option<u64>,
        shares: Option<u32>,
    ) -> Result<(), Problem> {
        // The end of the creation sets it.
        let quota_bytes = quota_bytes.filter(|_| record.stage != Stage::Creating);
        if quota_bytes.is_none() && shares.is_none() {
            return Ok(());
        }
        let layout = self.parts.volumes.current_layout(record.volume).await?;
        // Growth only adds to two or more.
        let has_shares = |wanted| wanted == layout.share_count || (2..layout.share_count).contains(&wanted);
        let other = if !shares.is_none_or(has_shares) {
            "number of shares"
        } else if quota_bytes.is_some_and(|wanted| wanted != layout.quota_bytes.unwrap_or(0)) {
            "quota"
        } else {
            return Ok(());
        };
        Err(Problem::conflict(format!(
            "database {} exists, and has another {other}",
            record.name
        )))
    }
}
