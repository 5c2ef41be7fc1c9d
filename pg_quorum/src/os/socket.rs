//! Reads from a socket with a deadline.

use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::child::readable;

/// A reader without a buffer. All of its reads together have one time limit, after which they fail with `TimedOut`.
pub struct TimedReader<'a> {
    socket: BorrowedFd<'a>,
    deadline: Instant,
}

impl<'a> TimedReader<'a> {
    pub fn new(socket: BorrowedFd<'a>, timeout: Duration) -> TimedReader<'a> {
        let deadline = Instant::now() + timeout;
        TimedReader { socket, deadline }
    }

    /// Returns the next byte and leaves it in the socket. `None`: the peer has closed the connection.
    pub fn peek(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        Ok((self.receive(&mut byte, RecvFlags::PEEK)? > 0).then_some(byte[0]))
    }

    fn receive(&self, buffer: &mut [u8], flags: RecvFlags) -> io::Result<usize> {
        loop {
            match recv(self.socket, &mut *buffer, flags | RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN | Errno::INTR) => {}
                result => return Ok(result?.0),
            }
            let left = self.deadline.checked_duration_since(Instant::now());
            readable(self.socket.as_raw_fd(), left.ok_or(ErrorKind::TimedOut)?);
        }
    }
}

impl Read for TimedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.receive(buffer, RecvFlags::empty())
    }
}
