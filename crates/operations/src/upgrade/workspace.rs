//! The directories of an upgrade. Only directories that were empty or did not exist are ever cleared.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pgdata::{NewDirectoryError, read_directory, remove_tree};
use types::PgMajor;

/// Removes the temporary files when it is dropped, and also the results unless they are kept.
pub struct Workspace {
    pub pgdata: PathBuf,
    /// Beside `pgdata`, because hard links do not cross file systems. It also keeps a second upgrade out.
    pub temporary: PathBuf,
    /// Elsewhere, because the path of a socket must be short.
    pub sockets: PathBuf,
    /// The new data directory and the location for tablespaces.
    results: Vec<PathBuf>,
}

impl Workspace {
    pub fn claim(pgdata: &Path, tablespaces: Option<&Path>) -> Result<Workspace> {
        let results: Vec<PathBuf> = std::iter::once(pgdata)
            .chain(tablespaces)
            .map(Path::to_owned)
            .collect();
        let create = |path: &Path, may_exist: bool| {
            DirBuilder::new()
                .recursive(may_exist)
                .mode(0o700)
                .create(path)
                .with_context(|| format!("could not create {}", path.display()))
        };
        for directory in &results {
            create(directory, true)?;
            ensure!(
                read_directory(directory)?.is_empty(),
                NewDirectoryError::NotEmpty(directory.clone())
            );
        }
        let temporary = pgdata.canonicalize()?.with_added_extension("upgrade");
        create(&temporary, false)?;
        let workspace = Workspace {
            pgdata: pgdata.to_owned(),
            temporary,
            sockets: format!("/tmp/quorumctl-{}", uuid::Uuid::new_v4()).into(),
            results,
        };
        create(&workspace.sockets, false)?;
        Ok(workspace)
    }

    pub fn old_cluster(&self) -> PathBuf {
        self.temporary.join("old")
    }

    /// Removes the export, with its part of each tablespace.
    pub fn remove_old_cluster(&self, major: PgMajor) -> Result<()> {
        for link in read_directory(&self.old_cluster().join("pg_tblspc"))? {
            for entry in read_directory(&link.path())? {
                if entry
                    .file_name()
                    .to_string_lossy()
                    .starts_with(&format!("PG_{major}_"))
                {
                    remove_tree(&entry.path())?;
                }
            }
        }
        Ok(remove_tree(&self.old_cluster())?)
    }

    pub fn keep_results(mut self) {
        self.results.clear();
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // The server of the import leaves this in shared memory.
        if !self.results.is_empty()
            && let Ok(table) = pgdata::presence_table_path(&self.pgdata)
        {
            drop(remove_tree(&table));
        }
        let results = self
            .results
            .iter()
            .flat_map(|directory| read_directory(directory))
            .flatten();
        for path in results
            .map(|entry| entry.path())
            .chain([self.sockets.clone(), self.temporary.clone()])
        {
            // The next upgrade names a directory that remains.
            drop(remove_tree(&path));
        }
    }
}
