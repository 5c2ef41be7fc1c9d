//! Text files as editors save them.

use std::io;
use std::path::Path;

/// Reads a text file without its byte order mark.
///
/// # Errors
/// The file cannot be read, or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    let text = std::fs::read_to_string(path)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
