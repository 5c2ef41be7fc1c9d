//! The results of tests. `xtask/run-test` appends `STATUS ID` as each test ends, so a killed run loses none.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{capture, target_directory, workspace_root};

use super::seeds::Seeds;

/// The status of a test that is about to run again.
const PENDING: &str = "-";

pub struct Journal(PathBuf);

impl Journal {
    pub fn open(path: PathBuf) -> Result<Journal> {
        let journal = Journal(path);
        // The file must exist before root writes to it.
        journal.append("")?;
        Ok(journal)
    }

    /// Opens the journal that all full runs share if they have the same sources and settings.
    pub fn of_sources(seeds: Seeds) -> Result<Journal> {
        let mut hasher = DefaultHasher::new();
        hash_sources(&workspace_root(), &mut hasher)?;
        (seeds, super::settings()).hash(&mut hasher);
        let directory = target_directory().join("test-results");
        fs::create_dir_all(&directory)?;
        Journal::open(directory.join(format!("{:016x}", hasher.finish())))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn record(&self, id: &str, has_passed: bool) -> Result<()> {
        self.append(&format!("{} {id}\n", u8::from(!has_passed)))
    }

    pub fn forget(&self, id: &str) -> Result<()> {
        self.append(&format!("{PENDING} {id}\n"))
    }

    fn append(&self, text: &str) -> Result<()> {
        let file = File::options().append(true).create(true).open(&self.0);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .with_context(|| format!("write {}", self.0.display()))
    }

    /// Returns a predicate for whether a test's last run has passed.
    pub fn passes(&self) -> Result<impl Fn(&str) -> bool + use<>> {
        let text = fs::read_to_string(&self.0).with_context(|| format!("read {}", self.0.display()))?;
        let mut results = BTreeMap::new();
        for (status, id) in text.lines().filter_map(|line| line.split_once(' ')) {
            results.insert(id.to_owned(), status == "0");
        }
        Ok(move |id: &str| results.get(id) == Some(&true))
    }
}

/// Hashes all files that git does not ignore, whether or not they are committed.
fn hash_sources(root: &Path, hasher: &mut DefaultHasher) -> Result<()> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let listing = capture(git.current_dir(root))?;
    let mut names = Vec::from_iter(listing.split('\0'));
    names.sort_unstable();
    for name in names {
        if let Ok(content) = fs::read(root.join(name)) {
            (name, content).hash(hasher);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_whose_last_run_ended_well_has_passed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let journal = Journal::open(file.path().to_owned()).unwrap();
        let runs = [
            ("mended", "false"),
            ("mended", "true"),
            ("broken", "true"),
            ("broken", "false"),
            ("killed", "kill -9 $$"),
            ("interrupted", "kill -9 $PPID"),
            ("forgotten", "true"),
        ];
        for (name, script) in runs {
            let status = Command::new(workspace_root().join("xtask/run-test"))
                .args(["plain", "sh", "-c", script])
                .env("PG_QUORUM_TEST_JOURNAL", journal.path())
                .envs([
                    ("PG_QUORUM_TEST_BATCH", "pg15"),
                    ("NEXTEST_BINARY_ID", "a"),
                    ("NEXTEST_TEST_NAME", name),
                ])
                .status();
            assert_eq!(status.unwrap().success(), script == "true");
        }
        journal.forget("pg15 a forgotten").unwrap();
        let has_passed = journal.passes().unwrap();
        for (name, _) in runs {
            assert_eq!(has_passed(&format!("pg15 a {name}")), name == "mended", "{name}");
        }
        assert!(!has_passed("pg16 a mended"));
    }

    #[test]
    fn results_hold_until_a_source_file_changes() {
        let root = tempfile::tempdir().unwrap();
        let hash_after = |script| {
            capture(Command::new("sh").args(["-ec", script]).current_dir(&root)).unwrap();
            let mut hasher = DefaultHasher::new();
            hash_sources(root.path(), &mut hasher).unwrap();
            hasher.finish()
        };
        let first = hash_after("git init; echo target >.gitignore; echo 1 >a");
        assert_eq!(hash_after("git add .gitignore; echo 1 >target"), first);
        assert_ne!(hash_after("echo 2 >a"), first);
    }
}
