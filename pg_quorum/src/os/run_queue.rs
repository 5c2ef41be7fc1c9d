//! Whether the machine's processors are all in use at this moment.

use std::fs::File;
use std::os::unix::fs::FileExt;

/// The kernel's count of runnable threads. It covers the whole machine, also in a container.
#[derive(Debug)]
pub struct RunQueue {
    load_average: Option<File>,
    processors: u32,
}

impl RunQueue {
    pub fn open() -> RunQueue {
        // SAFETY: no preconditions.
        let processors = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
        RunQueue {
            load_average: File::open("/proc/loadavg").ok(),
            processors: u32::try_from(processors).unwrap_or(u32::MAX),
        }
    }

    /// Whether every processor would have work if this thread slept. False if the kernel does not tell.
    pub fn is_full(&self) -> bool {
        self.runnable().is_some_and(|threads| threads > self.processors)
    }

    /// Reads the number before the slash in `0.20 0.18 0.12 1/80 11206` (`proc_loadavg(5)`). It includes this thread.
    fn runnable(&self) -> Option<u32> {
        let mut line = [0; 128];
        let length = self.load_average.as_ref()?.read_at(&mut line, 0).ok()?;
        let (before, _) = str::from_utf8(&line[..length]).ok()?.split_once('/')?;
        before.rsplit(' ').next()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn is_full(line: &str) -> bool {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(line.as_bytes()).unwrap();
        let queue = RunQueue {
            load_average: Some(file),
            processors: 2,
        };
        queue.is_full()
    }

    #[test]
    fn the_thread_that_asks_does_not_count() {
        assert!(is_full("0.00 0.00 0.00 3/80 11206\n"));
        assert!(!is_full("9.00 9.00 9.00 2/80 11206\n"));
        assert!(!is_full(""));
    }

    #[test]
    fn the_kernel_can_be_asked_again_and_again() {
        let queue = RunQueue::open();
        assert!(queue.runnable().is_some() && queue.runnable().is_some());
    }
}
