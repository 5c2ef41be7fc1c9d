//! Keeps a server's copies of the volume's configuration up to date: a file of rules, or a value of `ALTER SYSTEM`, that is equal to
//! the volume's changes with it. Everything else is the server's own, and `postgresql.conf` is never written.

use std::fs;
use std::path::{Path, PathBuf};

use super::{AGENT_MARK, AccessRules, Configuration, ConfigurationState, IDENT, PRELOAD, line};
use crate::{PgdataError, write_durably};

/// The places of a server's files.
#[derive(Clone, Debug)]
pub struct ConfigurationFiles {
    pub auto_conf: PathBuf,
    /// With their keys in [`Configuration::access`].
    pub access: [(&'static str, PathBuf); 2],
}

impl ConfigurationState {
    /// Updates the copies of `before`, which the volume's configuration has replaced.
    ///
    /// # Errors
    /// A file cannot be written. The call can be repeated with the same state.
    pub fn update_copies(
        &mut self,
        before: &Configuration,
        files: &ConfigurationFiles,
    ) -> Result<(), PgdataError> {
        let (now, local) = (self.proposal(), self.local.clone());
        for (file, path) in &files.access {
            if let (Some(old), Some(new)) = (before.access.get(*file), now.access.get(*file))
                && old != new
                && !self.unusable.contains_key(*file)
                && let Ok(text) = fs::read_to_string(path)
                && text == with_own_account(file, &text, &old.text)
            {
                let new = AccessRules {
                    text: with_own_account(file, &text, &new.text),
                    rules: new.rules.clone(),
                };
                rewrite(path, new.text.as_bytes())?;
                self.edit_local(|local| drop(local.access.insert((*file).to_owned(), new.clone())));
            }
        }
        for (name, old) in &before.overrides {
            let new = now.overrides.get(name);
            if new != Some(old) && local.overrides.get(name) == Some(old) {
                // An invalid value in that file would keep the server from starting.
                let new = new.filter(|_| !self.unusable.contains_key(name));
                if new.is_none() && name == PRELOAD && !local.parameters.contains_key(PRELOAD) {
                    continue; // nothing else may load this extension
                }
                replace_override(&files.auto_conf, name, new)?;
                self.edit_local(|local| {
                    local.overrides.remove(name);
                    local.overrides.extend(new.map(|new| (name.clone(), new.clone())));
                });
            }
        }
        Ok(())
    }

    /// Notes a change of the local files that is not to be published.
    fn edit_local(&mut self, edit: impl Fn(&mut Configuration)) {
        self.settled.iter_mut().chain([&mut self.local]).for_each(edit);
    }
}

/// Returns the volume's rules as this server has them. An agent's line in [`IDENT`] names its account, which a follower does not share.
fn with_own_account(file: &str, local: &str, of_volume: &str) -> String {
    let is_agents = |line: &&str| line.trim_end().ends_with(AGENT_MARK);
    let own = String::from_iter(local.split_inclusive('\n').filter(is_agents));
    match file == IDENT && !own.is_empty() {
        true => own + &String::from_iter(of_volume.split_inclusive('\n').filter(|it| !is_agents(it))),
        false => of_volume.to_owned(),
    }
}

/// Replaces a parameter's line in a file that `write_auto_conf_file` (guc.c, 15.20) has written.
fn replace_override(path: &Path, name: &str, value: Option<&String>) -> Result<(), PgdataError> {
    let old = fs::read(path).map_err(PgdataError::io(path))?;
    let mut new = Vec::new();
    for kept in old.trim_ascii_end().split(|byte| *byte == b'\n') {
        let mut words = kept.trim_ascii().split(|byte| b" \t=".contains(byte));
        if !words
            .next()
            .is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
        {
            new.extend([kept, b"\n"].concat());
        }
    }
    new.extend(value.map(|value| line(name, value)).unwrap_or_default().bytes());
    rewrite(path, &new)
}

/// Replaces the file that a path leads to, and keeps its mode.
fn rewrite(path: &Path, content: &[u8]) -> Result<(), PgdataError> {
    let path = fs::canonicalize(path).map_err(PgdataError::io(path))?;
    let mode = fs::metadata(&path).map_err(PgdataError::io(&path))?.permissions();
    write_durably(&path, content)?;
    fs::set_permissions(&path, mode).map_err(PgdataError::io(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followers_agent_keeps_its_own_account() {
        let rules =
            |account: &str, users: &str| format!("quorum_agent {account} postgres {AGENT_MARK}\n{users}");
        let (local, of_volume) = (rules("here", "a b c\n"), rules("there", "d e f\n"));
        assert_eq!(
            with_own_account(IDENT, &local, &of_volume),
            rules("here", "d e f\n")
        );
        assert_eq!(with_own_account(IDENT, "a b c\n", &of_volume), of_volume);
    }
}
