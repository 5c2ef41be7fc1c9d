//! `pg_control` of this directory.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use pgdata::{Failure, Layout, Result};
use types::PgMajor;
use wal::ControlFile;

use super::AttachSettings;

const IS_AARCH64: bool = cfg!(target_arch = "aarch64");

pub struct LocalControl {
    pub parsed: ControlFile,
    bytes: Vec<u8>,
}

impl LocalControl {
    /// Returns the file for a new volume, which records the architecture.
    pub fn bytes_to_import(&self) -> Vec<u8> {
        if !IS_AARCH64 {
            return self.bytes.clone();
        }
        let mut marked = self.parsed.clone();
        marked.set_aarch64();
        marked.to_bytes()
    }
}

pub fn read_control_file(settings: &AttachSettings) -> Result<LocalControl> {
    let path = settings.pgdata.join("global/pg_control");
    let bytes = std::fs::read(&path).map_err(Failure::file("read", &path))?;
    let parsed = ControlFile::parse(&bytes)
        .map_err(|error| Failure::new(format!("\"{}\" cannot be used: {error}", path.display())))?;
    Ok(LocalControl { parsed, bytes })
}

pub fn check_version(settings: &AttachSettings, control: &ControlFile) -> Result<()> {
    let found = control.facts().catalog_version;
    if found != settings.catalog_version {
        return Err(
            Failure::new("this directory belongs to another version of PostgreSQL").detail(format!(
                "Its catalog version is {found}, but this server's is {}.",
                settings.catalog_version
            )),
        );
    }
    Ok(())
}

/// The type `char` is signed only on x86-64, and some indexes are in its order. PostgreSQL 18 records that order, and follows it.
/// The file of a cache is a copy of its volume's.
pub fn check_architecture(control: &ControlFile, is_cache: bool) -> Result<()> {
    let is_recorded = is_cache || control.is_of_aarch64();
    if !is_recorded || control.is_of_aarch64() == IS_AARCH64 || control.facts().pg_major >= PgMajor::V18 {
        return Ok(());
    }
    let [own, other] = if IS_AARCH64 {
        ["AArch64", "x86-64"]
    } else {
        ["x86-64", "AArch64"]
    };
    Err(Failure::new(format!(
        "this database is of {other}, but this server runs on {own}"
    ))
    .detail("Indexes such as those of pg_trgm would give wrong answers.")
    .hint("Use a machine of the former architecture. To change it, use pg_dump."))
}

/// Writes the file in place and without a sync, so that a crash of the machine at any moment leaves a whole file, from
/// one start or the other: everything that counts is in its first sector (`pg_control.h`).
pub fn write_control_file(layout: &Layout, control: &ControlFile) -> Result<()> {
    let path = layout.join("global/pg_control");
    OpenOptions::new()
        .write(true)
        .open(&path)
        .and_then(|file| file.write_all_at(&control.to_bytes(), 0))
        .map_err(Failure::file("write", &path))
}
