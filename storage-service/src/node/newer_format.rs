//! Recognizes the files of a later release before a segment is opened. Opening would take them for damage, and repair them.
//!
//! A file that cannot be read is not reported here: opening the segment deals with it. These functions block.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::derived::store::newer_store_format;
use crate::log::frame::{FILE_HEADER_BYTES, FileHeader, FileHeaderError};
use crate::segment::newer_slots_format;

/// Returns a message about the first part of a segment, besides its metadata, that needs a newer program.
pub(super) fn find(dir: &Path) -> Option<String> {
    let among = |folder: &str, format_of: fn(&Path) -> Option<u32>| -> Option<(u32, PathBuf)> {
        let mut paths = fs::read_dir(dir.join(folder))
            .ok()?
            .flatten()
            .map(|entry| entry.path());
        paths.find_map(|path| Some((format_of(&path)?, path)))
    };
    let (format, path) = among("log", newer_log_format)
        .or_else(|| among("derived", newer_store_format))
        .or_else(|| newer_slots_format(dir))?;
    Some(format!(
        "{} needs a newer quorumd: it has format {format}",
        path.display()
    ))
}

fn newer_log_format(path: &Path) -> Option<u32> {
    let mut header = [0; FILE_HEADER_BYTES];
    File::open(path).ok()?.read_exact(&mut header).ok()?;
    match FileHeader::from_bytes(&header) {
        Err(FileHeaderError::Version(format)) => Some(format),
        Ok(_) | Err(FileHeaderError::Magic | FileHeaderError::Checksum) => None,
    }
}
