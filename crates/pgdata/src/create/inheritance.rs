//! The configuration of a new directory whose volume has one.

use super::NewDirectory;
use super::new_directory::{host_based_authentication, local_settings};
use crate::configuration::{AccessRules, Configuration, ConfigurationState, HBA, IDENT, line};
use crate::{PgdataError, write_durably};

/// The default of `min_wal_size`.
const MIN_WAL_MB: u32 = 80;

/// A volume's configuration, for a new directory.
#[derive(Clone, Debug)]
pub struct Inheritance {
    pub configuration: Configuration,
    /// Whether the directory has a `pg_hba.conf` of its own, for [`NewDirectory::auth`].
    pub has_own_rules: bool,
}

impl Inheritance {
    /// Replaces the files of [`NewDirectory::write_configuration`] with ones that leave everything but ports, paths and keys to the
    /// volume.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, new: &NewDirectory) -> Result<(), PgdataError> {
        let mut local = Configuration::default();
        local.access.clone_from(&self.configuration.access);
        if self.has_own_rules {
            let text = host_based_authentication(&new.auth);
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            let rules = lines
                .map(|line| Vec::from_iter(line.split_whitespace()).join(" ") + "\n")
                .collect();
            local.access.insert(HBA.to_owned(), AccessRules { text, rules });
        }
        for file in [HBA, IDENT] {
            if let Some(access) = local.access.get(file) {
                write_durably(&new.pgdata.join(file), access.text.as_bytes())?;
            }
        }
        let mut settings = local_settings(new);
        // `ReadControlFile` (xlog.c, 15.20) wants room for two WAL segments before any library is loaded.
        let needed_mb = 2 * (new.volume.facts.wal_segment_bytes >> 20);
        if needed_mb > MIN_WAL_MB {
            for name in ["min_wal_size", "max_wal_size"] {
                let value = self.configuration.effective().remove(name);
                let value = value.unwrap_or_else(|| format!("{needed_mb}MB"));
                settings.push_str(&line(name, &value));
                local.parameters.insert(name.to_owned(), value);
            }
        }
        write_durably(&new.pgdata.join("postgresql.conf"), settings.as_bytes())?;
        let state = ConfigurationState {
            of_volume: Some(self.configuration.clone()),
            settled: Some(local.clone()),
            local,
            ..ConfigurationState::default()
        };
        state.save(&new.pgdata)
    }
}
