//! The account that servers run as.
//!
//! PostgreSQL refuses to run as root, so root starts everything as the `postgres` user that Debian's package creates.
//! All other users run servers as themselves.

use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// As in the crate `pgdata`, whose dependencies would delay the build of `xtask`.
#[doc(hidden)]
pub const FIRST_DATABASE_USER: u32 = 2_001_000_000;

/// The user that servers run as, and how to run a command as that user.
#[derive(Clone, Debug)]
pub struct Account {
    pub name: String,
    /// The user and group to change to. `None` if the caller already is that user.
    ids: Option<(u32, u32)>,
}

impl Account {
    /// Returns `postgres` for root, and the caller itself for all other users.
    ///
    /// # Errors
    /// If root calls this on a machine without a `postgres` user.
    pub fn for_servers() -> Result<Account> {
        Account::named("postgres").context("install the package postgresql-common first")
    }

    /// Returns this user for root, and the caller itself for all other users.
    ///
    /// # Errors
    /// If root calls this on a machine without that user.
    pub fn named(name: &str) -> Result<Account> {
        if !rustix::process::getuid().is_root() {
            return Ok(Account::caller());
        }
        let passwd = std::fs::read_to_string("/etc/passwd").context("read /etc/passwd")?;
        let Some(ids) = find_ids(&passwd, name) else {
            bail!("there is no user {name}");
        };
        Ok(Account {
            name: name.to_owned(),
            ids: Some(ids),
        })
    }

    /// Returns the account of a database, if one owns this path.
    #[doc(hidden)]
    pub fn of_database(path: &Path) -> Option<Account> {
        Account::of_owner(path).filter(|it| it.ids.is_some_and(|(uid, _)| uid >= FIRST_DATABASE_USER))
    }

    pub(crate) fn of_process(pid: u32) -> Option<Account> {
        Account::of_owner(Path::new(&format!("/proc/{pid}/cwd")))
    }

    fn of_owner(path: &Path) -> Option<Account> {
        let (uid, passwd) = (
            path.metadata().ok()?.uid(),
            std::fs::read_to_string("/etc/passwd").ok()?,
        );
        let entry = passwd
            .lines()
            .find(|line| line.split(':').nth(2) == Some(&uid.to_string()));
        match rustix::process::getuid().is_root() {
            true => Account::named(entry?.split(':').next()?).ok(),
            false => Some(Account::caller()),
        }
    }

    /// Returns the account of this process.
    pub fn caller() -> Account {
        let name = std::env::var("USER").unwrap_or_else(|_| rustix::process::getuid().as_raw().to_string());
        Account { name, ids: None }
    }

    pub fn is_caller(&self) -> bool {
        self.ids.is_none()
    }

    /// Returns a command that runs under this account, without input, in `/` (a directory that every user may enter).
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").stdin(Stdio::null());
        if let Some((uid, gid)) = self.ids {
            command
                .uid(uid)
                .gid(gid)
                .env("HOME", "/var/lib/postgresql")
                .env("USER", &self.name);
        }
        command
    }

    /// Makes the account the owner of a file or directory.
    ///
    /// # Errors
    /// If the operating system refuses.
    pub fn own(&self, path: &Path) -> Result<()> {
        if let Some((uid, gid)) = self.ids {
            chown(path, Some(uid), Some(gid)).with_context(|| format!("chown {}", path.display()))?;
        }
        Ok(())
    }

    /// Creates a directory and its parents, and makes the account its owner.
    ///
    /// # Errors
    /// If the operating system refuses.
    pub fn create_dir(&self, path: &Path) -> Result<()> {
        std::fs::create_dir_all(path).with_context(|| format!("create {}", path.display()))?;
        self.own(path)
    }

    /// Whether the account can enter the directory. It usually cannot enter root's home directory.
    pub fn can_enter(&self, path: &Path) -> bool {
        self.command("test")
            .arg("-x")
            .arg(path)
            .status()
            .is_ok_and(|status| status.success())
    }
}

/// Finds the IDs of a user and its group in the text of `/etc/passwd`.
fn find_ids(passwd: &str, name: &str) -> Option<(u32, u32)> {
    let fields: Vec<&str> = passwd
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .find(|fields| fields.first() == Some(&name))?;
    Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_those_of_the_named_user() {
        let passwd =
            "root:x:0:0:root:/root:/bin/bash\npostgres:x:105:111:PostgreSQL:/var/lib/postgresql:/bin/bash\n";
        assert_eq!(find_ids(passwd, "postgres"), Some((105, 111)));
        assert_eq!(find_ids(passwd, "post"), None);
    }
}
