//! The frame of an ordinary cluster: directories, settings and rules for clients, without anything specific to
//! pg_quorum.

use std::path::{Path, PathBuf};

use types::ClusterFacts;
use wal::ControlFile;

use super::new_directory::{
    AUTO_CONF, Claim, FOLDERS, IDENT, give_away, host_based_authentication, limits, make_folder, quoted,
    time_zone_settings, write,
};
use crate::durable_file::write_durably;
use crate::version::Version;
use crate::{AuthMethod, NewDirectoryError, PgdataError};

/// A directory that becomes a cluster for a stock server. If it is dropped before [`OrdinaryDirectory::finish`], its
/// files are removed.
#[derive(Debug)]
pub struct OrdinaryDirectory {
    pgdata: PathBuf,
    claim: Claim,
    /// For a standby.
    restore_command: Option<String>,
}

impl OrdinaryDirectory {
    /// Creates the subdirectories.
    ///
    /// # Errors
    /// If the directory is not empty, or cannot be written.
    pub fn begin(pgdata: &Path) -> Result<OrdinaryDirectory, NewDirectoryError> {
        let directory = OrdinaryDirectory {
            pgdata: pgdata.to_owned(),
            claim: Claim::take(pgdata)?,
            restore_command: None,
        };
        for folder in FOLDERS[1..]
            .iter()
            .filter(|folder| **folder != crate::OWN_DIRECTORY)
        {
            make_folder(&pgdata.join(folder))?;
        }
        Ok(directory)
    }

    /// Makes the cluster a standby that gets its log with this command.
    pub fn follow(&mut self, restore_command: &str) {
        self.restore_command = Some(restore_command.to_owned());
    }

    /// Writes the configuration and `pg_control`, syncs everything, and finally turns the directory into a cluster.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn finish(
        self,
        facts: &ClusterFacts,
        control: &ControlFile,
        auth: &AuthMethod,
        owner: Option<(u32, u32)>,
    ) -> Result<(), NewDirectoryError> {
        let pgdata = &self.pgdata;
        for directory in Version::of(facts.pg_major).directories {
            let path = pgdata.join(directory);
            if !path.exists() {
                make_folder(&path)?;
            }
        }
        let mut settings = settings(control);
        if let Some(command) = &self.restore_command {
            settings.push_str(&standby_settings(command));
            write(pgdata, "standby.signal", b"")?;
        }
        write(pgdata, "postgresql.conf", settings.as_bytes())?;
        write(pgdata, "postgresql.auto.conf", AUTO_CONF.as_bytes())?;
        write(pgdata, "pg_hba.conf", host_based_authentication(auth).as_bytes())?;
        write(pgdata, "pg_ident.conf", IDENT.as_bytes())?;
        write_durably(&pgdata.join("global/pg_control"), &control.to_bytes())?;
        sync_file_system(pgdata)?;
        write(pgdata, "PG_VERSION", format!("{}\n", facts.pg_major).as_bytes())?;
        if let Some((user, group)) = owner {
            give_away(pgdata, user, group)?;
        }
        sync_file_system(pgdata)?;
        self.claim.keep();
        Ok(())
    }
}

fn sync_file_system(path: &Path) -> Result<(), PgdataError> {
    std::fs::File::open(path)
        .and_then(|directory| Ok(rustix::fs::syncfs(&directory)?))
        .map_err(PgdataError::io(path))
}

fn settings(control: &ControlFile) -> String {
    format!(
        "# An ordinary cluster, exported from a pg_quorum volume.\n\n\
         {}{}",
        limits(control),
        time_zone_settings(),
    )
}

fn standby_settings(restore_command: &str) -> String {
    format!(
        "\n# This is a standby. It gets the log from the storage nodes, a few seconds late. To get it sooner, name a server of\n\
         # the volume in primary_conninfo as well.\n\
         restore_command = {}\n",
        quoted(restore_command)
    )
}
