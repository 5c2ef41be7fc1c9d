//! An emulated machine with its own kernel, for tests that must not run on the host's.

use std::path::{Path, PathBuf};
use std::process::Command;

use deployment::{capture, target_directory};

/// The file name of the machine's disk.
pub const DISK: &str = "guest.img";
/// With `-icount`, the guest's clock advances by a nanosecond for each instruction, so a slow host causes no timeouts in the guest.
/// Westmere has instructions for CRC and AES, but not AVX, which is slow to emulate.
const MACHINE: &str =
    "-accel tcg,tb-size=1024 -icount shift=0 -cpu Westmere -smp 1 -m 4G -nodefaults -no-user-config -no-reboot
    -display none -serial stdio
    -drive id=root,file=guest.img,format=raw,if=none,cache=unsafe -device nvme,drive=root,serial=root";
const KERNEL_OPTIONS: &str = "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off norandmaps \
    nowatchdog audit=0 apparmor=0 init_on_alloc=0 psi=0 tsc=reliable no_timer_check cryptomgr.notests";

/// Returns the directory with the emulator and the kernel.
///
/// # Panics
/// If `cargo xtask test` has not fetched them.
pub fn files() -> PathBuf {
    let files = target_directory().join("guest");
    assert!(files.exists(), "run this with cargo xtask test");
    files
}

/// Creates the disk in `directory`, with the files below `root`.
///
/// # Errors
/// `mkfs.ext4` fails.
pub fn create_disk(root: &Path, directory: &Path) -> anyhow::Result<()> {
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args(["-q", "-O", "^has_journal,^metadata_csum", "-N", "200000", "-d"])
        .arg(root);
    capture(mkfs.arg(directory.join(DISK)).arg("32G")).map(drop)
}

/// Returns the command that boots from the disk in `directory`, without a network. It prints the console, and ends at a reboot.
pub fn command(directory: &Path, kernel_options: &str) -> Command {
    let usr = files().join("emulator/usr");
    // The unpacked QEMU has its own libraries.
    let libraries = usr.join("lib/x86_64-linux-gnu");
    let mut command = Command::new(libraries.join("ld-linux-x86-64.so.2"));
    command.arg("--library-path").arg(&libraries);
    command
        .arg(usr.join("bin/qemu-system-x86_64"))
        .args(MACHINE.split_whitespace());
    command.env("QEMU_MODULE_DIR", libraries.join("qemu"));
    for firmware in ["share/qemu", "share/seabios"] {
        command.arg("-L").arg(usr.join(firmware));
    }
    command
        .arg("-kernel")
        .arg(files().join("vmlinuz"))
        .arg("-append")
        .arg(format!("{KERNEL_OPTIONS} {kernel_options}"));
    command.current_dir(directory).stdin(std::process::Stdio::null());
    command
}
