//! Lets the archives of deleted volumes expire. A deleted member leaves a note, `deleted/<volume>`, and the node votes when
//! that is old enough. Every failure keeps the archive.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use archive::{Archive, DeletedMember, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;

use super::Segments;
use crate::segment::Segment;

/// How often to check the notes.
const INTERVAL: Duration = Duration::from_mins(10);

#[derive(Serialize, Deserialize)]
struct Note {
    url: String,
    deleted_at: Timestamp,
    member: DeletedMember,
}

impl Note {
    /// Returns `None` for a page member, which has no vote.
    fn of(segment: &Segment) -> Option<Note> {
        let (report, membership) = (segment.archive.own()?, segment.membership()?);
        let member = DeletedMember {
            volume: segment.volume()?,
            segment: Some(segment.id()).filter(|own| membership.is_voter(*own))?,
            archive_id: report.summary.archive_id,
            end: segment.log().scl(),
            quorum: membership.members.len() - membership.old_set().count()
                + quorum::write_quorum(membership.old_set().count()),
        };
        Some(Note {
            url: report.url,
            deleted_at: Timestamp::now(),
            member,
        })
    }
}

impl Segments {
    fn notes(&self) -> PathBuf {
        self.dir.root.join("deleted")
    }

    /// Notes that a segment is deleted with its volume, if such archives expire.
    pub(super) fn note_deletion(&self, segment: &Segment) {
        let Some(note) = self.config.keep_deleted_archives.and_then(|_| Note::of(segment)) else {
            return;
        };
        let volume = note.member.volume;
        let saved = block_in_place(|| {
            self.disk().create_dir_all(&self.notes())?;
            self.disk().replace(
                &self.notes().join(volume.to_string()),
                &serde_json::to_vec(&note)?,
            )
        });
        if let Err(error) = saved {
            tracing::warn!(node = %self.config.name, %volume, "the archive may not expire: {error}");
        }
    }

    /// Runs until the task is aborted, unless archives do not expire.
    pub(in crate::node) async fn expire_archives(self: Arc<Self>) {
        let Some((settings, keep)) = self
            .config
            .archive
            .as_ref()
            .zip(self.config.keep_deleted_archives)
        else {
            return;
        };
        loop {
            for name in block_in_place(|| self.disk().list(&self.notes())).unwrap_or_default() {
                if let Err(error) = self
                    .expire_archive(&settings.archive, keep, &self.notes().join(&name))
                    .await
                {
                    tracing::warn!(node = %self.config.name, volume = name, "could not delete an expired archive: {error}");
                }
            }
            tokio::time::sleep(INTERVAL.min(keep)).await;
        }
    }

    async fn expire_archive(&self, archive: &Archive, keep: Duration, path: &Path) -> Result<()> {
        let note = block_in_place(|| self.dir.read_json::<Note>(path));
        let Some(Note { url, member, .. }) =
            note.filter(|note| Timestamp::now().since(note.deleted_at) >= keep)
        else {
            return Ok(());
        };
        match self
            .list()
            .iter()
            .find(|other| other.volume() == Some(member.volume))
        {
            // Its deletion has not been completed.
            Some(other) if other.segment == member.segment => return Ok(()),
            None if url == archive.url && archive.vote_for_deletion(&member).await? => {
                tracing::info!(node = %self.config.name, volume = %member.volume, "deleted the archive of a deleted volume");
            }
            Some(_) | None => {}
        }
        Ok(block_in_place(|| self.disk().remove(path))?)
    }
}
