//! Text files as editors save them.

use std::io;
use std::path::Path;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark, as Windows PowerShell writes it. The result has no such marks,
/// not even those of files that were concatenated, and its lines end with `\n`.
///
/// # Errors
/// The file cannot be read. The kind is `InvalidData` if it is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "expected text in UTF-8"))
}

fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| match bytes.as_chunks() {
        (pairs, []) => String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit))).ok(),
        _ => None,
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).ok()?,
    };
    Some(
        text.replace(BYTE_ORDER_MARK, "")
            .replace("\r\n", "\n")
            .replace('\r', "\n"),
    )
}

/// Returns the `host:port` items of a list, which are separated by commas, blanks or line breaks. Other text between two commas
/// stays whole, for the caller to refuse.
pub fn split_addresses(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', BYTE_ORDER_MARK]).flat_map(|item| {
        if item.split_whitespace().all(|word| word.contains(':')) {
            item.split_whitespace().collect()
        } else {
            vec![item.trim()]
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_from_windows_read_like_clean_ones() {
        let saved = "\u{feff}ä\r\n\u{feff}b\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(saved.encode_utf16().flat_map(bytes));
        for bytes in [saved.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Some("ä\nb\n"));
        }
        assert_eq!(decode(b"a\rb\r").as_deref(), Some("a\nb\n"));
        assert_eq!(decode(b"\xff\xfea"), None);
        assert_eq!(decode(b"\xe4"), None);
    }

    #[test]
    fn lists_take_commas_blanks_and_lines() {
        assert!(split_addresses("\u{feff}a:1, b:1 c:1\r\n\td:1,\n").eq(["a:1", "b:1", "c:1", "d:1"]));
        assert!(split_addresses("a: 1, b:1").eq(["a: 1", "b:1"]));
    }
}
