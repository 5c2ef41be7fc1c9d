//! The files of computes. Only the directories with a star belong to a database's account.
//!
//! ```text
//! computes/launcher.json       the shared account and the agent, for `stop-computes`
//! computes/bin/                programs that the account cannot reach in their own place
//! computes/VOLUME/log/       * the database's log
//! computes/VOLUME/UUID/      * a home. It is never renamed, because its shared memory is found by its path
//! computes/VOLUME/UUID.json    its state
//! computes/VOLUME/UUID.sock    its agent's socket
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use types::VolumeId;
use uuid::Uuid;

use super::caches::Kept;
use super::compute::Running;

#[derive(Clone)]
pub struct Files(PathBuf);

impl Files {
    pub fn new(data_dir: &Path) -> io::Result<Files> {
        Ok(Files(std::path::absolute(data_dir)?.join("computes")))
    }

    pub fn root(&self) -> &Path {
        &self.0
    }

    pub fn launcher(&self) -> PathBuf {
        self.0.join("launcher.json")
    }

    pub fn volume(&self, volume: VolumeId) -> PathBuf {
        self.0.join(volume.to_string())
    }

    pub fn log_directory(&self, volume: VolumeId) -> PathBuf {
        self.volume(volume).join("log")
    }

    pub fn home(&self, volume: VolumeId, id: Uuid) -> Home {
        Home {
            volume,
            id,
            path: self.volume(volume).join(id.to_string()),
        }
    }

    pub fn volumes(&self) -> io::Result<Vec<VolumeId>> {
        Ok(uuids_in(&self.0)?.into_iter().map(VolumeId).collect())
    }

    pub fn homes(&self) -> io::Result<Vec<Home>> {
        let mut homes = Vec::new();
        for volume in self.volumes()? {
            homes.extend(
                uuids_in(&self.volume(volume))?
                    .into_iter()
                    .map(|id| self.home(volume, id)),
            );
        }
        Ok(homes)
    }

    /// Returns the last lines of a database's log. Blocks.
    pub fn read_log(&self, volume: VolumeId, count: usize) -> Vec<String> {
        agent::log::last_lines(count, |name| read_untrusted(&self.log_directory(volume), name))
    }
}

fn uuids_in(directory: &Path) -> io::Result<Vec<Uuid>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries
        .iter()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect())
}

/// Reads the end of a log file, unless it is a link to another account's file, or a pipe.
fn read_untrusted(directory: &Path, name: &str) -> io::Result<Vec<u8>> {
    const MAX_BYTES: u64 = 2 * agent::log::MAX_FILE_BYTES;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(directory.join(name), flags, Mode::empty())?);
    let (metadata, mut bytes) = (file.metadata()?, Vec::new());
    if !metadata.is_file() || metadata.uid() != fs::metadata(directory)?.uid() {
        return Err(ErrorKind::PermissionDenied.into());
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(MAX_BYTES)))?;
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates a directory that other accounts can pass through. One that exists keeps its other permissions.
pub fn create_passage(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o711)
        .create(path)
        .and_then(|()| fs::metadata(path))
        .and_then(|found| fs::set_permissions(path, Permissions::from_mode(found.mode() | 0o011)))
        .with_context(|| format!("cannot create {}", path.display()))
}

/// A home without a state is being created or deleted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HomeState {
    Running(Running),
    Kept(Kept),
}

/// The directory of one compute, or of one writer after another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    pub volume: VolumeId,
    pub id: Uuid,
    pub path: PathBuf,
}

impl Home {
    /// A crash of the machine may have damaged the file, which then counts as missing.
    pub fn load(&self) -> io::Result<Option<HomeState>> {
        match fs::read(self.path.with_extension("json")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(serde_json::from_slice(&bytes?).ok()),
        }
    }

    pub fn save(&self, state: &HomeState) -> Result<()> {
        let write = match state {
            HomeState::Kept(kept) if kept.cache.is_only_copy => pgdata::write_durably,
            _ => pgdata::write_atomically,
        };
        Ok(write(
            &self.path.with_extension("json"),
            &serde_json::to_vec(state)?,
        )?)
    }

    pub fn remove_state(&self) -> Result<()> {
        pgdata::remove_tree(&self.path.with_extension("sock"))?;
        Ok(pgdata::remove_tree(&self.path.with_extension("json"))?)
    }

    /// Returns a path that is short enough for a socket's address. It is valid while the file is open.
    fn socket(&self) -> io::Result<(File, String)> {
        let directory = File::open(self.path.parent().unwrap_or(&self.path))?;
        let path = format!("/proc/self/fd/{}/{}.sock", directory.as_raw_fd(), self.id);
        Ok((directory, path))
    }

    pub fn listen(&self) -> Result<UnixListener> {
        let (_directory, path) = self.socket()?;
        pgdata::remove_tree(Path::new(&path))?;
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    pub async fn connect(&self) -> io::Result<UnixStream> {
        let (_directory, path) = self.socket()?;
        UnixStream::connect(path).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_spans_both_files_and_follows_no_link() {
        let directory = tempfile::tempdir().unwrap();
        let (files, volume) = (Files::new(directory.path()).unwrap(), VolumeId::random());
        create_passage(&files.log_directory(volume)).unwrap();
        let [older, newer] = agent::log::FILES.map(|name| files.log_directory(volume).join(name));
        fs::write(&older, "1\n2\n").unwrap();
        fs::write(&newer, "3\n").unwrap();
        assert_eq!(files.read_log(volume, 2), ["2", "3"]);

        let elsewhere = directory.path().join("elsewhere");
        fs::rename(&older, &elsewhere).unwrap();
        std::os::unix::fs::symlink(elsewhere, older).unwrap();
        assert_eq!(files.read_log(volume, 2), ["3"]);
    }
}
