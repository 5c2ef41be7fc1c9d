//! The locations that a replica's tablespaces get in a takeover. Each is noted as a link `SPC.location` beside the private tablespaces.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use types::VolumeId;

use super::build::check_location;
use super::private_tablespace;
use crate::OWN_DIRECTORY;
use crate::failure::{Failure, Result};
use crate::layout::Layout;

fn directory(layout: &Layout) -> PathBuf {
    layout.join(OWN_DIRECTORY).join(private_tablespace::DIRECTORY)
}

pub(super) fn note(layout: &Layout, spc: u32, location: &Path) -> Result<()> {
    let link = directory(layout).join(format!("{spc}.location"));
    // If an old link stays, the next step reports it.
    let _ = fs::remove_file(&link);
    fs::create_dir_all(directory(layout))
        .and_then(|()| std::os::unix::fs::symlink(location, &link))
        .map_err(Failure::file("create link", &link))
}

/// Returns the reasons why this replica could not use the locations of its tablespaces as a writer. Changes nothing.
pub fn tablespace_obstacles(layout: &Layout, volume: VolumeId) -> Vec<String> {
    let obstacle = |tablespace: fs::DirEntry| {
        let link = directory(layout)
            .join(tablespace.file_name())
            .with_extension("location");
        let location = fs::read_link(link).ok()?;
        let existing = location.ancestors().find(|path| path.exists())?;
        let problem = if !existing.is_dir() || access(existing, Access::WRITE_OK | Access::EXEC_OK).is_err() {
            "is not writable: create it, owned by the server's account"
        } else {
            check_location(&location, &location.join(layout.version_directory()), volume).err()?;
            "holds files that are not this volume's: move them away"
        };
        Some(format!(
            "the tablespace location \"{}\" {problem}",
            location.display()
        ))
    };
    let tablespaces = fs::read_dir(layout.join("pg_tblspc"))
        .into_iter()
        .flatten()
        .flatten();
    tablespaces.filter_map(obstacle).collect()
}
