//! `attach.json`: the epoch that attach took, for the link worker that opens its streams.

use std::path::{Path, PathBuf};

use quorum::writer::Attachment;

use super::identity::make_own_directory;
use crate::durable_file::{load_json, to_json, write_atomically, write_durably};
use crate::{OWN_DIRECTORY, PgdataError};

fn path(pgdata: &Path) -> PathBuf {
    pgdata.join(OWN_DIRECTORY).join("attach.json")
}

/// Whether a server has ever attached in the directory.
pub fn was_attached(pgdata: &Path) -> bool {
    path(pgdata).exists()
}

/// Loads the attachment. `None` if the directory was never attached.
///
/// # Errors
/// If the file cannot be read or is damaged.
pub fn load_attachment(pgdata: &Path) -> Result<Option<Attachment>, PgdataError> {
    load_json(&path(pgdata))
}

/// Saves the attachment durably.
///
/// # Errors
/// If the file cannot be written.
pub fn save_attachment(pgdata: &Path, attachment: &Attachment) -> Result<(), PgdataError> {
    make_own_directory(&pgdata.join(OWN_DIRECTORY))?;
    let path = path(pgdata);
    write_durably(&path, &to_json(&path, attachment)?)
}

/// Replaces what [`save_attachment`] has saved, for the processes of this start. This is not durable: after a crash of
/// the machine only the existence of the file matters, because a directory that has been attached is never imported.
///
/// # Errors
/// If the file cannot be written.
pub fn update_attachment(pgdata: &Path, attachment: &Attachment) -> Result<(), PgdataError> {
    let path = path(pgdata);
    write_atomically(&path, &to_json(&path, attachment)?)
}
