//! A system account for each volume, so that the kernel keeps its computes from the files, sockets and processes of all others.
//!
//! Name and ID are derived from the volume, so no state is kept. There are so many IDs that a later database is unlikely to get that
//! of an earlier one, whose files may still be in `/tmp`.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use types::VolumeId;

use super::account::{Account, run};
use super::files::Home;

/// Above the IDs of `useradd`, of containers and of SSSD, and below those that programs take for negative.
const IDS: Range<u32> = pgdata::FIRST_DATABASE_USER..2_147_000_000;
/// How many IDs to try for one account.
const ATTEMPTS: u32 = 3;
const USERADD: &str = "/usr/sbin/useradd";

pub struct Accounts {
    shared: Account,
    /// The reason why all computes run under `shared`.
    pub obstacle: Option<String>,
    known: Mutex<BTreeMap<VolumeId, Account>>,
    /// Held while an account is added or removed.
    changing: Mutex<()>,
}

/// Whether this is the account of one database.
pub fn is_separate(account: &Account) -> bool {
    account.user().is_some_and(|user| IDS.contains(&user))
}

/// Returns an account with the rights that all databases have.
fn sample() -> Account {
    Account::with_ids("of a database".to_owned(), IDS.start, IDS.start)
}

/// Returns the account's name, and the number from which its ID follows.
fn derive(volume: VolumeId) -> (String, u32) {
    let hash = digest(&SHA256, volume.0.as_bytes());
    let (name, number) = hash.as_ref().split_at(6);
    (
        format!("quorum-{:08x}-{}", volume.0.as_fields().0, hex::encode(name)),
        u32::from_be_bytes(std::array::from_fn(|at| number[at])),
    )
}

/// Looks for an account by its name or its number. Blocks.
fn lookup(key: &str) -> Option<Account> {
    let entry = run(Command::new("getent").args(["passwd", "--", key])).ok()?;
    let fields = Vec::from_iter(entry.split(':'));
    let id = |index: usize| fields.get(index)?.parse().ok().filter(|id| *id != 0);
    Some(Account::with_ids(fields[0].to_owned(), id(2)?, id(3)?))
}

fn add(volume: VolumeId) -> Result<Account> {
    let ((name, number), mut failure) = (derive(volume), anyhow!("its IDs are in use"));
    for attempt in 0..ATTEMPTS {
        let id = (IDS.start + number.wrapping_add(attempt) % (IDS.end - IDS.start)).to_string();
        let mut useradd = Command::new(USERADD);
        useradd.args(["--system", "--user-group", "--no-log-init", "--uid", &id]);
        for key in ["SYS_UID_MAX", "SYS_GID_MIN", "SYS_GID_MAX"] {
            useradd.args(["--key", &format!("{key}={id}")]);
        }
        useradd.args(["--home-dir=/nonexistent", "--shell=/usr/sbin/nologin"]);
        if let Err(error) = run(useradd.args(["--comment", &format!("pg_quorum volume {volume}"), &name])) {
            failure = error;
        }
        if let Some(account) = lookup(&name) {
            return Ok(account);
        }
    }
    Err(failure.context(format!("cannot create the account {name}")))
}

fn check(shared: &Account, needed: &[PathBuf]) -> Result<()> {
    ensure!(!shared.is_shared(), "the supervisor is not root");
    ensure!(Path::new(USERADD).exists(), "{USERADD} is missing");
    rustix::fs::access("/etc", rustix::fs::Access::WRITE_OK).context("cannot write to /etc")?;
    for path in needed {
        let passes = sample().passes("-x", path);
        let passes = passes.with_context(|| format!("this system has no user IDs from {} on", IDS.start))?;
        ensure!(passes, "other accounts cannot reach {}", path.display());
    }
    Ok(())
}

/// Its tablespaces are in directories that only its present owner is known to reach.
fn has_tablespaces(home: &Home) -> bool {
    let entries = fs::read_dir(home.path.join("data/pg_tblspc"));
    entries
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path().is_symlink())
}

impl Accounts {
    /// `needed` has the directories and programs that every compute must reach.
    pub fn new(shared: Account, is_wanted: bool, needed: &[PathBuf]) -> Accounts {
        let obstacle = match is_wanted {
            true => check(&shared, needed).err().map(|error| format!("{error:#}")),
            false => Some("the supervisor runs with --shared-account".to_owned()),
        };
        Accounts {
            shared,
            obstacle,
            known: Mutex::default(),
            changing: Mutex::default(),
        }
    }

    /// Returns an account with the rights of a new compute.
    pub fn typical(&self) -> Account {
        match self.obstacle {
            Some(_) => self.shared.clone(),
            None => sample(),
        }
    }

    /// Returns the account for a volume's next compute. It joins a `running` one, with which it shares the log. Blocks.
    pub fn choose(&self, volume: VolumeId, running: Option<&Home>, kept: Option<&Home>) -> Result<Account> {
        let own = self.of(volume)?;
        let owner = |home: &Home| own.of_owner(&home.path);
        let stays = |home: &&Home| owner(home).user() != own.user();
        let model = running
            .filter(stays)
            .or(kept.filter(stays).filter(|home| has_tablespaces(home)));
        Ok(model.and_then(|home| lookup(&owner(home).name)).unwrap_or(own))
    }

    fn of(&self, volume: VolumeId) -> Result<Account> {
        if self.obstacle.is_some() {
            return Ok(self.shared.clone());
        }
        if let Some(known) = self.known.lock().get(&volume) {
            return Ok(known.clone());
        }
        let account = lookup(&derive(volume).0).map_or_else(
            || {
                let _changing = self.changing.lock();
                add(volume)
            },
            Ok,
        )?;
        self.known.lock().insert(volume, account.clone());
        Ok(account)
    }

    /// Ends all processes of a volume's account, and removes it. Blocks.
    pub fn remove(&self, volume: VolumeId) -> Result<()> {
        self.known.lock().remove(&volume);
        let Some(account) =
            lookup(&derive(volume).0).filter(|it| is_separate(it) && !self.shared.is_shared())
        else {
            return Ok(());
        };
        account.command("sh").args(["-c", "kill -KILL -1"]).output()?;
        let _changing = self.changing.lock();
        run(Command::new("userdel").args(["--force", &account.name])).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_that_differ_in_one_bit_have_different_accounts() {
        let [one, other] = [2, 3].map(|last| derive(VolumeId(uuid::Uuid::from_u128((7 << 96) + last))));
        assert!(one.0 != other.0 && one.1 != other.1);
        assert!(one.0.starts_with("quorum-00000007-") && one.0.len() <= 32);
    }
}
