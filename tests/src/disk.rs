//! A small disk of its own for a node or a server: an ext4 image on a loop device, which can fill, freeze, fail and
//! come back.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::{Account, as_root, capture};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::wait_for;

/// The file that [`LoopDisk::fill`] makes.
const FILLER: &str = "filler";
const RELEASE_PATIENCE: Duration = Duration::from_secs(120);

/// A mounted file system. Unmounted on drop; its image is a file beside the mount point.
pub struct LoopDisk {
    path: PathBuf,
    image: PathBuf,
    account: Account,
}

impl LoopDisk {
    /// Creates a file system of `megabytes` MB and mounts it on `path`, an empty directory that is created if it is
    /// missing. The account owns its root directory.
    ///
    /// # Panics
    /// If the caller is not root, or if the kernel has no loop devices.
    pub fn mount(account: &Account, path: &Path, megabytes: u64) -> LoopDisk {
        std::fs::create_dir_all(path).expect("make the mount point");
        let mut image = path.as_os_str().to_owned();
        image.push(".img");
        let disk = LoopDisk {
            path: path.to_owned(),
            image: PathBuf::from(image),
            account: account.clone(),
        };
        let file = File::create(&disk.image).expect("make the image");
        file.set_len(megabytes << 20).expect("set the image's length");
        // Reserves no blocks for root, and leaves no directory that PostgreSQL's tools would stumble over.
        run(Command::new("mkfs.ext4")
            .args(["-q", "-F", "-m", "0", "-J", "size=4"])
            .arg(&disk.image));
        disk.attach();
        std::fs::remove_dir(disk.path.join("lost+found")).expect("remove lost+found");
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes everything to the disk that has been written to its files.
    ///
    /// # Panics
    /// If the disk reports an error.
    pub fn sync(&self) {
        run(Command::new("sync").arg("--file-system").arg(&self.path));
    }

    /// Blocks all writes until [`LoopDisk::thaw`].
    ///
    /// # Panics
    /// If the file system is already frozen.
    pub fn freeze(&self) {
        run(root("fsfreeze").arg("--freeze").arg(&self.path));
    }

    /// # Panics
    /// If the file system is not frozen.
    pub fn thaw(&self) {
        run(root("fsfreeze").arg("--unfreeze").arg(&self.path));
    }

    /// Makes the disk fail without warning: data that has not been written back is lost, and every call fails until
    /// [`LoopDisk::remount`].
    ///
    /// # Panics
    /// If the file system does not support `EXT4_IOC_SHUTDOWN`.
    pub fn shut_down(&self) {
        /// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`, and its flag for not flushing the journal (`fs/ext4/ext4.h`).
        const SHUTDOWN: rustix::ioctl::Opcode = rustix::ioctl::opcode::read::<u32>(b'X', 125);
        const WITHOUT_LOG_FLUSH: u32 = 2;
        let directory = File::open(&self.path).expect("open the mount point");
        // SAFETY: the kernel reads one u32 through the pointer, whatever direction the opcode names.
        #[allow(unsafe_code)]
        let result = unsafe {
            rustix::ioctl::ioctl(
                directory.as_fd(),
                rustix::ioctl::Setter::<SHUTDOWN, u32>::new(WITHOUT_LOG_FLUSH),
            )
        };
        result.expect("shut the file system down");
    }

    /// Does what an administrator would do after a failure: unmounts the disk, checks it (`e2fsck -fy`), and mounts it
    /// again.
    ///
    /// # Panics
    /// If the disk is still in use, or cannot be repaired.
    pub fn remount(&self) {
        // A mount namespace that another suite makes has a copy of every mount, and keeps the failed file system alive.
        wait_for("the disk is unmounted", RELEASE_PATIENCE, || {
            capture(root("umount").arg(&self.path)).is_ok()
        });
        wait_for("the loop device is released", RELEASE_PATIENCE, || {
            let devices = capture(root("losetup").arg("--associated").arg(&self.image));
            devices.expect("list the loop devices").trim().is_empty()
        });
        let status = Command::new("e2fsck")
            .arg("-fy")
            .arg(&self.image)
            .output()
            .expect("run e2fsck")
            .status;
        // 1: errors were corrected.
        assert!(matches!(status.code(), Some(0 | 1)), "e2fsck: {status}");
        self.attach();
    }

    /// Replaces this unused disk with a copy of another one's blocks.
    ///
    /// # Panics
    /// If this disk is in use.
    pub fn become_snapshot_of(&self, original: &LoopDisk) {
        run(root("umount").arg(&self.path));
        original.freeze();
        run(Command::new("cp")
            .arg("--remove-destination")
            .args([&original.image, &self.image]));
        original.thaw();
        self.attach();
    }

    /// Returns the free space for an ordinary account.
    ///
    /// # Panics
    /// If the mount point cannot be examined.
    pub fn free_bytes(&self) -> u64 {
        let found = statvfs(&self.path).expect("statvfs");
        found.f_bavail * found.f_frsize
    }

    /// Fills the disk up to `leave_bytes` with a file, as an unrelated program might. Others may write to the disk
    /// meanwhile.
    ///
    /// # Panics
    /// If the file cannot be created.
    pub fn fill(&self, leave_bytes: u64) {
        /// The smallest piece worth taking. Less than this is left to other writers.
        const SMALLEST_BYTES: u64 = 64 << 10;
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.path.join(FILLER))
            .expect("make the filler");
        let mut most = u64::MAX;
        loop {
            let wanted = self.free_bytes().saturating_sub(leave_bytes).min(most);
            if wanted < SMALLEST_BYTES {
                return;
            }
            let length = file.metadata().expect("look at the filler").len();
            match fallocate(&file, FallocateFlags::empty(), length, wanted) {
                Err(Errno::NOSPC) => most = wanted / 2,
                result => result.expect("fill the disk"),
            }
        }
    }

    /// Removes the file that [`LoopDisk::fill`] has made.
    ///
    /// # Panics
    /// If there is none.
    pub fn free(&self) {
        std::fs::remove_file(self.path.join(FILLER)).expect("remove the filler");
    }

    fn attach(&self) {
        run(root("mount")
            .args(["-o", "loop"])
            .arg(&self.image)
            .arg(&self.path));
        self.account.own(&self.path).expect("own the disk's directory");
    }

    /// Prints the ends of the logs on this disk, which is about to be removed.
    fn print_logs(&self) {
        const LINES: usize = 30;
        for entry in std::fs::read_dir(&self.path).into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|end| end == "log")
                && let Ok(log) = std::fs::read(entry.path())
            {
                let log = String::from_utf8_lossy(&log);
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(LINES)..].join("\n");
                eprintln!("the end of {}:\n{end}", entry.path().display());
            }
        }
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        // A frozen disk would make its users, and the test's own cleanup, wait forever. Usually it is not frozen, and
        // this fails.
        let _ = root("fsfreeze").arg("--unfreeze").arg(&self.path).output();
        // Files may still be open.
        if let Err(error) = capture(root("umount").arg("--lazy").arg(&self.path)) {
            eprintln!("{error:#}");
        }
        let _ = std::fs::remove_file(&self.image);
    }
}

fn root(program: &str) -> Command {
    as_root(program).expect("the right to mount")
}

fn run(command: &mut Command) {
    capture(command).unwrap_or_else(|error| panic!("{error:#}"));
}
