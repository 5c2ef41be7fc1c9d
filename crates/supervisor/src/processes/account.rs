//! Runs programs under a compute's account, with none of the supervisor's environment, groups or descriptors.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::files::{Home, create_passage};

const PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// How long the agent may take to clean up or measure a home.
const ACTION_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Clone, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    /// User and group. `None` for the supervisor's own account.
    ids: Option<(u32, u32)>,
}

impl Account {
    /// Returns the supervisor's own account, unless that is root.
    pub fn find(name: &str) -> Result<Account> {
        let id = |arguments: &[&str]| {
            run(Command::new("id").args(arguments)).context("cannot find the computes' account")
        };
        if !rustix::process::geteuid().is_root() {
            return Ok(Account {
                name: id(&["-un"])?,
                ids: None,
            });
        }
        let (user, group) = (
            id(&["-u", "--", name])?.parse()?,
            id(&["-g", "--", name])?.parse()?,
        );
        ensure!(
            user != 0 && group != 0,
            "computes do not run as root or in its group: choose another --compute-user"
        );
        Ok(Account {
            name: id(&["-un", "--", name])?,
            ids: Some((user, group)),
        })
    }

    /// Only root can use the result. The user need not exist.
    pub fn with_ids(name: String, user: u32, group: u32) -> Account {
        Account {
            name,
            ids: Some((user, group)),
        }
    }

    /// Returns the account that owns a path, or else this one. Its name is its number.
    pub fn of_owner(&self, path: &Path) -> Account {
        match fs::symlink_metadata(path) {
            Ok(file) if self.ids.is_some() && file.uid() != 0 && file.gid() != 0 => {
                Account::with_ids(file.uid().to_string(), file.uid(), file.gid())
            }
            _ => self.clone(),
        }
    }

    pub fn user(&self) -> Option<u32> {
        self.ids.map(|(user, _)| user)
    }

    pub fn is_shared(&self) -> bool {
        self.ids.is_none()
    }

    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", PATH)
            .env("LANG", "C.UTF-8")
            .current_dir("/")
            .stdin(Stdio::null());
        if let Some((user, group)) = self.ids {
            command.uid(user).gid(group);
        }
        command
    }

    /// Runs `test`, so that the kernel judges ACLs and parent directories.
    pub fn passes(&self, test: &str, path: &Path) -> Result<bool> {
        let status = self
            .command("test")
            .arg(test)
            .arg(std::path::absolute(path)?)
            .status();
        Ok(status
            .with_context(|| format!("cannot run a program as {}", self.name))?
            .success())
    }

    pub fn check_cannot_read(&self, secrets: &[PathBuf]) -> Result<()> {
        let Some((user, _)) = self.ids else {
            return Ok(());
        };
        for secret in secrets {
            // An owner can change the mode.
            let is_owner = fs::metadata(secret).is_ok_and(|file| file.uid() == user);
            ensure!(
                !self.passes(if is_owner { "-e" } else { "-r" }, secret)?,
                "the computes' account {} can read {}: change the file's owner or mode, or choose another --compute-user",
                self.name,
                secret.display()
            );
        }
        Ok(())
    }

    /// The path's parents must not be writable for the account.
    pub fn own(&self, path: &Path) -> std::io::Result<()> {
        self.ids
            .map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))
    }

    pub fn owns(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|file| self.ids.is_none_or(|(user, _)| file.uid() == user))
    }

    /// Takes over the files of the directory's owner, in it and among `outside`. It follows no link. The directory comes last, so
    /// an interruption leaves its owner as it was. Blocks.
    pub fn take_over(&self, directory: &Path, outside: Option<PathBuf>) -> Result<()> {
        let (Some((user, group)), Ok(found)) = (self.ids, fs::symlink_metadata(directory)) else {
            return Ok(());
        };
        if found.uid() == user {
            return Ok(());
        }
        let mut chown = Command::new("chown");
        chown.args([
            "-RPh",
            &format!("--from=+{}", found.uid()),
            &format!("+{user}:+{group}"),
            "--",
        ]);
        run(chown.args(outside).arg(directory)).map(drop)
    }

    /// Creates a private directory.
    pub fn create_directory(&self, path: &Path) -> Result<()> {
        fs::create_dir_all(path)
            .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o700)))
            .and_then(|()| self.own(path))
            .with_context(|| format!("cannot create {}", path.display()))
    }

    /// Returns the program's path, or that of a copy in `directory` if the account cannot run the original.
    pub fn provide(&self, program: &Path, directory: &Path) -> Result<PathBuf> {
        if self.passes("-x", program)? {
            return Ok(std::path::absolute(program)?);
        }
        create_passage(directory)?;
        let (partial, copy) = (
            directory.join("partial"),
            directory.join(program.file_name().unwrap_or_default()),
        );
        fs::copy(program, &partial).with_context(|| format!("cannot copy {}", program.display()))?;
        fs::set_permissions(&partial, Permissions::from_mode(0o755))?;
        fs::rename(partial, &copy)?;
        ensure!(
            self.passes("-x", &copy)?,
            "the account {} cannot run {}",
            self.name,
            program.display()
        );
        Ok(copy)
    }
}

/// Runs one of the system's programs under the supervisor's account, and returns its output. Blocks.
pub fn run(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.env("PATH", format!("{PATH}:/usr/sbin:/sbin")).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} has failed: {}", errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs `quorum-agent` as the owner of a home.
#[derive(Clone, Serialize, Deserialize)]
pub struct Launcher {
    /// That of `--compute-user`.
    pub account: Account,
    pub agent: PathBuf,
}

impl Launcher {
    pub fn command(&self, action: &str, home: &Home) -> tokio::process::Command {
        let mut command = self.account.of_owner(&home.path).command(&self.agent);
        command.arg(action).arg(&home.path).env("HOME", &home.path);
        command.into()
    }

    /// Returns the output of an action.
    pub async fn run(&self, action: &str, home: &Home) -> Result<Vec<u8>> {
        let output = tokio::time::timeout(
            ACTION_TIMEOUT,
            self.command(action, home).kill_on_drop(true).output(),
        )
        .await??;
        ensure!(
            output.status.success(),
            "quorum-agent {action} has failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(output.stdout)
    }

    /// Deletes a home. After a failure, the next supervisor tries again.
    pub async fn discard(self, home: Home) {
        let discard = async {
            home.remove_state()?;
            let emptied = self.run("discard", &home).await;
            // This follows no links, even if they appear meanwhile.
            tokio::fs::remove_dir_all(&home.path).await?;
            emptied
        };
        if let Err(error) = discard.await {
            tracing::warn!("cannot clean up {}: {error:#}", home.path.display());
        }
    }
}
