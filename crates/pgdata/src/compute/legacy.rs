//! Data directories of release 78f68d1, which differ from later ones in these ways:
//!
//! ```text
//! pg_quorum/presence            the presence table, in a layout that is no longer read
//! pg_quorum/whole_since_boot    "BOOT ID\nepoch NUMBER\n": no write to the files has been lost
//! pg_replslot/                  the only copy of the replication slots
//! LOCATION/.pg_quorum-VOLUME    a tablespace's mark is empty or missing
//! ```

use std::fs;
use std::path::PathBuf;

use types::VolumeId;

use super::identity::BOOT_ID;
use super::mark_tablespace;
use crate::durable_file::remove_durably;
use crate::{Failure, Layout, OWN_DIRECTORY, Result, read_directory};

const PRESENCE_TABLE: &str = "presence";
const NOTE: &str = "whole_since_boot";

/// A data directory whose migration is not finished.
#[derive(Debug)]
pub struct LegacyDirectory<'a> {
    layout: &'a Layout,
}

impl<'a> LegacyDirectory<'a> {
    /// Returns `None` for the directory of a later release.
    pub fn detect(layout: &'a Layout) -> Option<LegacyDirectory<'a>> {
        Some(LegacyDirectory { layout }).filter(|legacy| legacy.file(PRESENCE_TABLE).exists())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.layout.join(OWN_DIRECTORY).join(name)
    }

    /// Whether the server of this epoch has left the files, and the machine has not been restarted since.
    pub fn is_whole_since(&self, epoch: u64) -> bool {
        match (fs::read_to_string(BOOT_ID), fs::read_to_string(self.file(NOTE))) {
            (Ok(boot), Ok(note)) => note == format!("{}\nepoch {epoch}\n", boot.trim_end()),
            _ => false,
        }
    }

    /// Marks the linked tablespaces as caches of the volume. No other compute may have held the volume since this directory,
    /// because it could have dropped a tablespace whose location is another cluster's by now.
    ///
    /// # Errors
    /// If a mark cannot be written, or a tablespace is missing. Its files would have no mark when they are back.
    pub fn mark_tablespaces(&self, volume: VolumeId) -> Result<()> {
        for link in read_directory(&self.layout.join("pg_tblspc"))? {
            let version_directory = link.path().join(self.layout.version_directory());
            let Ok(location) = fs::read_link(link.path()) else {
                continue;
            };
            if version_directory.is_dir() {
                mark_tablespace(&self.layout.join(""), &location, &version_directory, volume)?;
            } else if self.file(NOTE).exists() {
                let problem = format!(
                    "the files of the tablespace in \"{}\" are missing",
                    location.display()
                );
                return Err(Failure::new(problem).hint(format!(
                    "Mount its disk and start again. If the disk is lost, remove \"{}\": the volume has everything but the \
                     content of unlogged tables.",
                    self.file(NOTE).display()
                )));
            }
        }
        Ok(())
    }

    /// Ends the migration. Release 78f68d1 trusts none of the directory's pages afterwards.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn finish(self) -> Result<()> {
        [NOTE, PRESENCE_TABLE]
            .into_iter()
            .try_for_each(|name| remove_durably(&self.file(name)))
            .map_err(|error| Failure::new(error.to_string()))
    }
}
