//! The log of a database. All of its agents append to one file, and put their compute's name before each line.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// The files of a log, the older one first.
pub const FILES: [&str; 2] = ["server.log.1", "server.log"];
/// The size at which the newer file replaces the older one.
pub const MAX_FILE_BYTES: u64 = 4 << 20;
/// Longer lines are split.
const MAX_LINE_BYTES: u64 = 8 << 10;
/// Fits into a message even if JSON escapes every byte.
const MAX_TAIL_BYTES: usize = 1 << 20;

/// Returns the last lines of a log, whose files `read` returns by their names.
pub fn last_lines(count: usize, read: impl Fn(&str) -> io::Result<Vec<u8>>) -> Vec<String> {
    let mut lines = Vec::new();
    for name in FILES.iter().rev() {
        let missing = count - lines.len();
        if missing > 0
            && let Ok(bytes) = read(name)
        {
            let text = String::from_utf8_lossy(&bytes);
            lines.extend(text.lines().rev().take(missing).map(str::to_owned));
        }
    }
    lines.reverse();
    lines
}

/// Drops the oldest lines until the others have at most this size.
pub fn shorten(lines: &mut Vec<String>, max_bytes: usize) {
    let sums = lines.iter().rev().scan(0, |bytes, line| {
        *bytes += line.len() + 1;
        Some(*bytes)
    });
    let kept = sums.take_while(|bytes| *bytes <= max_bytes).count();
    lines.drain(..lines.len() - kept);
}

#[derive(Clone)]
pub(crate) struct Log {
    pub copies_to_stdout: bool,
    directory: PathBuf,
    compute: String,
    last: Arc<Mutex<LastMessages>>,
}

#[derive(Default)]
struct LastMessages {
    fatal: Option<String>,
    of_extension: Option<String>,
    crash: Option<String>,
}

/// Recognizes the message of `LogChildExit` (postmaster.c 15.20), but not a logged statement that quotes it.
fn is_crash(message: &str) -> bool {
    message
        .split_once(") was terminated by signal ")
        .is_some_and(|(process, _)| {
            process.contains(" (PID ") && !process.contains(':') && message.len() < 200
        })
}

impl Log {
    pub fn new(directory: &Path, compute: &str) -> Log {
        Log {
            copies_to_stdout: false,
            directory: directory.to_owned(),
            compute: compute.to_owned(),
            last: Arc::default(),
        }
    }

    /// Writes a message of the agent itself.
    pub fn note(&self, message: impl Display) {
        let now = jiff::Timestamp::now().strftime("%F %T%.3f UTC");
        for line in format!("{now} [agent] {message:#}").lines() {
            self.write(line);
        }
    }

    /// Copies a server's output until it ends. Blocks.
    pub fn copy(&self, output: impl Read) {
        *self.last.lock() = LastMessages::default();
        let (mut output, mut bytes) = (BufReader::new(output), Vec::new());
        while let Ok(1..) = output.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes) {
            let line = String::from_utf8_lossy(bytes.trim_ascii_end());
            self.write(&line);
            if let Some((_, message)) = line
                .split_once("FATAL:  ")
                .or_else(|| line.split_once("postgres: "))
            {
                self.last.lock().fatal = Some(message.to_owned());
            } else if let Some((_, message)) = line.split_once("LOG:  pg_quorum: ") {
                self.last.lock().of_extension = Some(message.to_owned());
            } else if let Some((_, message)) = line.split_once("LOG:  ")
                && is_crash(message)
            {
                self.last.lock().crash = Some(message.to_owned());
            }
            bytes.clear();
        }
    }

    /// Returns the message with which a start has failed.
    pub fn failure(&self) -> Option<String> {
        self.last.lock().fatal.clone()
    }

    /// Returns the last message about a killed process, once.
    pub fn take_crash(&self) -> Option<String> {
        self.last.lock().crash.take()
    }

    /// Returns the extension's last message, which names the nodes or the lease that an attach waits for.
    pub fn progress(&self) -> Option<String> {
        self.last.lock().of_extension.clone()
    }

    /// Returns the last lines. Blocks.
    pub fn tail(&self, count: usize) -> Vec<String> {
        let mut lines = last_lines(count, |name| fs::read(self.directory.join(name)));
        shorten(&mut lines, MAX_TAIL_BYTES);
        lines
    }

    fn write(&self, line: &str) {
        // A full disk must not stop the server.
        let _ = self.append(&format!("{}: {line}\n", self.compute));
        if self.copies_to_stdout {
            let _ = writeln!(io::stdout(), "{line}");
        }
    }

    fn append(&self, text: &str) -> io::Result<()> {
        let [older, newer] = FILES.map(|name| self.directory.join(name));
        let mut file = File::options().append(true).create(true).open(&newer)?;
        file.write_all(text.as_bytes())?;
        if file.metadata()?.len() >= MAX_FILE_BYTES
            && file.try_lock().is_ok()
            // Another agent may have rotated the file before this one got the lock.
            && fs::metadata(&newer)?.len() >= MAX_FILE_BYTES
        {
            fs::rename(newer, older)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_without_line_ends_stays_within_two_files() {
        let directory = tempfile::tempdir().unwrap();
        let log = Log::new(directory.path(), "shop-0");
        log.copy(
            io::repeat(b'x')
                .take(3 * MAX_FILE_BYTES)
                .chain(&b"\n[1] FATAL:  the end\n"[..]),
        );
        let [older, newer] = FILES.map(|name| fs::read_to_string(directory.path().join(name)).unwrap());
        assert!((older.len() as u64) < MAX_FILE_BYTES + 2 * MAX_LINE_BYTES);
        assert!(newer.ends_with("shop-0: [1] FATAL:  the end\n"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        assert_eq!(log.failure().as_deref(), Some("the end"));
        let tail = log.tail(usize::MAX).concat();
        assert!(tail.len() <= MAX_TAIL_BYTES && tail.ends_with("the end"));
    }
}
