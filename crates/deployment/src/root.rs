//! Commands that need root privileges.

use std::process::Command;
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::capture;

/// How often to renew sudo's record of the password, which would expire during a long build.
const RENEWAL_INTERVAL: Duration = Duration::from_mins(1);

/// Returns the command as it is for root, and with `sudo` for all other users. If sudo needs a password, it asks once, on the
/// terminal.
///
/// # Errors
/// If the caller is not root and cannot use `sudo`.
pub fn as_root(program: &str) -> Result<Command> {
    static RENEWAL: Once = Once::new();
    if rustix::process::getuid().is_root() {
        return Ok(Command::new(program));
    }
    capture(Command::new("sudo").arg("true"))
        .context("this step needs root privileges: run it as root, or as a user with sudo")?;
    RENEWAL.call_once(|| {
        std::thread::spawn(|| {
            while capture(Command::new("sudo").args(["-n", "--validate"])).is_ok() {
                std::thread::sleep(RENEWAL_INTERVAL);
            }
        });
    });
    let mut command = Command::new("sudo");
    command.arg(program);
    Ok(command)
}
