//! The audit log: a line of JSON for each change, each reading of a secret, and each refusal. It has no value of a request.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::AuditEntry;
use axum::http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value;

const FILE: &str = "audit.log";
const FILE_BYTES: u64 = 16 << 20;
/// For a log that is also printed, and whose files are in memory.
const PRINTED_FILE_BYTES: u64 = 256 << 10;
const OLD_FILES: u32 = 4;
/// How much of a file's end to search for recent entries.
const TAIL_BYTES: u64 = 1 << 20;
const MINUTE: Duration = Duration::from_mins(1);
/// For each token, and for all clients without one. So nobody can push other entries out quickly.
const REFUSALS_PER_MINUTE: u32 = 10;
const MAX_FIELDS: usize = 50;
const MAX_FIELD_CHARACTERS: usize = 100;

/// Which requests of a route get an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interest {
    Always,
    /// Clients repeat it often.
    OncePerMinute,
    OnlyRefusals,
}

pub struct AuditLog {
    file: PathBuf,
    is_printed: bool,
    recent: Mutex<Recent>,
}

/// What the present minute has had.
#[derive(Default)]
struct Recent {
    began: Option<Instant>,
    counts: HashMap<String, u32>,
    omitted: u64,
}

impl Recent {
    fn count(&mut self, key: String, now: Instant) -> u32 {
        if self.began.is_none_or(|began| now - began >= MINUTE) {
            (self.began, self.counts) = (Some(now), HashMap::new());
        }
        *self
            .counts
            .entry(key)
            .and_modify(|count| *count += 1)
            .or_insert(1)
    }

    fn admits(&mut self, entry: &AuditEntry, interest: Interest, now: Instant) -> bool {
        let AuditEntry {
            token,
            address,
            request,
            targets,
            status,
            ..
        } = entry;
        if matches!(status, Some(401 | 403)) {
            let is_admitted = self.count(format!("{token:?}"), now) <= REFUSALS_PER_MINUTE;
            self.omitted += u64::from(!is_admitted);
            return is_admitted;
        }
        match interest {
            Interest::Always => true,
            Interest::OncePerMinute => {
                self.count(
                    format!("{token:?} {address} {request} {targets:?} {status:?}"),
                    now,
                ) == 1
            }
            Interest::OnlyRefusals => false,
        }
    }
}

impl AuditLog {
    pub fn new(directory: &Path, is_printed: bool) -> AuditLog {
        AuditLog {
            file: directory.join(FILE),
            is_printed,
            recent: Mutex::default(),
        }
    }

    /// A full disk must not keep an administrator from deleting a database, so the entry then goes to the program's log.
    fn add(&self, mut entry: AuditEntry, interest: Interest) {
        let mut recent = self.recent.lock();
        if !recent.admits(&entry, interest, Instant::now()) {
            return;
        }
        entry.time = format!("{:.3}", jiff::Timestamp::now());
        entry.omitted = std::mem::take(&mut recent.omitted);
        let line = serde_json::to_string(&entry).expect("strings and numbers serialize to JSON");
        match self.append(&line) {
            Err(error) => tracing::warn!("cannot write {}: {error}; audit: {line}", self.file.display()),
            Ok(()) if self.is_printed => tracing::info!("audit: {line}"),
            Ok(()) => {}
        }
    }

    fn append(&self, line: &str) -> io::Result<()> {
        let mut file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&self.file)?;
        let length = file.metadata()?.len();
        file.write_all(format!("{line}\n").as_bytes())
            .inspect_err(|_| drop(file.set_len(length)))?;
        if length
            >= if self.is_printed {
                PRINTED_FILE_BYTES
            } else {
                FILE_BYTES
            }
        {
            for age in (0..OLD_FILES).rev().filter(|age| self.path(*age).exists()) {
                fs::rename(self.path(age), self.path(age + 1))?;
            }
        }
        Ok(())
    }

    fn path(&self, age: u32) -> PathBuf {
        match age {
            0 => self.file.clone(),
            _ => self.file.with_added_extension(age.to_string()),
        }
    }

    /// Returns the last entries, the oldest first.
    pub fn last(&self, count: usize) -> io::Result<Vec<AuditEntry>> {
        let mut entries = Vec::new();
        for age in [1, 0] {
            let (mut file, mut tail) = match File::open(self.path(age)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => (file?, Vec::new()),
            };
            let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
            file.seek(SeekFrom::Start(start))?;
            file.read_to_end(&mut tail)?;
            if start > 0 {
                entries.clear();
            }
            entries.extend(
                tail.split(|byte| *byte == b'\n')
                    .filter_map(|line| serde_json::from_slice(line).ok()),
            );
        }
        Ok(entries.split_off(entries.len().saturating_sub(count)))
    }
}

/// The entry of a running request. It is written when the last clone is dropped, even if the client has left.
#[derive(Clone)]
pub struct Trail(Arc<Pending>);

struct Pending {
    log: Arc<AuditLog>,
    interest: Interest,
    entry: Mutex<AuditEntry>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.log.add(std::mem::take(self.entry.get_mut()), self.interest);
    }
}

impl Trail {
    pub fn begin(log: Arc<AuditLog>, address: IpAddr, request: String, interest: Interest) -> Trail {
        let entry = Mutex::new(AuditEntry {
            address: address.to_string(),
            request,
            ..AuditEntry::default()
        });
        Trail(Arc::new(Pending { log, interest, entry }))
    }

    pub fn set_token(&self, name: Option<String>) {
        self.0.entry.lock().token = name;
    }

    pub fn add_target(&self, name: &str) {
        let targets = &mut self.0.entry.lock().targets;
        if !targets.iter().any(|known| known == name) {
            targets.push(name.to_owned());
        }
    }

    pub fn set_body(&self, body: &Value) {
        let mut fields = Vec::new();
        add_fields(body, "", &mut fields);
        if fields.len() > MAX_FIELDS {
            fields.splice(MAX_FIELDS.., ["…".to_owned()]);
        }
        self.0.entry.lock().fields = fields;
    }

    pub fn end(&self, status: StatusCode) {
        self.0.entry.lock().status = Some(status.as_u16());
    }
}

/// Adds the paths of the fields that ask for something. `null` does so only for a parameter, and `{}` only for an action.
fn add_fields(object: &Value, prefix: &str, fields: &mut Vec<String>) {
    for (name, value) in object.as_object().into_iter().flatten() {
        let (path, before) = (format!("{prefix}{name}"), fields.len());
        add_fields(value, &format!("{path}."), fields);
        let is_set = match value {
            Value::Object(_) => prefix == "action." && fields.len() == before,
            Value::Null => prefix == "parameters.",
            _ => true,
        };
        if is_set && !["id", "defer_restart"].contains(&path.as_str()) {
            fields.push(path.chars().take(MAX_FIELD_CHARACTERS).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(token: Option<&str>, status: u16) -> AuditEntry {
        AuditEntry {
            token: token.map(str::to_owned),
            status: Some(status),
            ..AuditEntry::default()
        }
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_other_entry() {
        let (mut recent, start) = (Recent::default(), Instant::now());
        let mut admitted = |entry: AuditEntry, interest, seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).filter(|_| recent.admits(&entry, interest, now)).count()
        };
        assert_eq!(admitted(entry(None, 401), Interest::Always, 0), 10);
        assert_eq!(admitted(entry(Some("ci"), 403), Interest::OnlyRefusals, 1), 10);
        assert_eq!(admitted(entry(Some("ci"), 200), Interest::Always, 2), 100);
        assert_eq!(admitted(entry(Some("ci"), 200), Interest::OncePerMinute, 3), 1);
        assert_eq!(admitted(entry(None, 401), Interest::Always, 59), 0);
        assert_eq!(admitted(entry(None, 401), Interest::Always, 60), 10);
        assert_eq!(recent.omitted, 90 + 90 + 100 + 90);
    }

    #[test]
    fn the_files_are_bounded_and_the_last_entries_span_two_of_them() {
        let directory = tempfile::tempdir().unwrap();
        let (log, mut count) = (AuditLog::new(directory.path(), true), 0);
        let mut add = || {
            count += 1;
            let targets = vec![format!("{count:4000}")];
            log.add(
                AuditEntry {
                    targets,
                    ..entry(None, 200)
                },
                Interest::Always,
            );
        };
        (0..600).for_each(|_| add());
        while log.path(0).exists() {
            add();
        }
        add();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 5);
        let last = log.last(3).unwrap().into_iter();
        let numbers = Vec::from_iter(last.map(|it| it.targets[0].trim().parse::<i32>().unwrap()));
        assert_eq!(numbers, [count - 2, count - 1, count]);
    }
}
