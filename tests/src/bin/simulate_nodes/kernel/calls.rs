//! The C library's functions that this program replaces. The linker prefers these definitions.
//!
//! Every pointer here is valid as the function's manual page demands, because the callers take these for the real functions.

use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::BorrowedFd;
use std::slice;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;

use libc::{
    clockid_t, epoll_event, iovec, msghdr, pthread_attr_t, pthread_t, sockaddr_in, socklen_t, timespec,
};

use super::clock::Clock;
use super::descriptors::{Object, is_simulated, wait_for_events};
use super::network::SocketId;
use super::threads::{self, Deadline, Routine};
use super::{CURRENT, Errno, Kernel, enter};

/// The wall clock's lead over the monotonic one.
const WALL_CLOCK: Duration = Duration::from_secs(1_000_000_000);
/// The time that reading a clock takes, so that a loop that waits for it ends.
const READING: Duration = Duration::from_nanos(20);

/// Defines functions whose body returns `None` to call the real function. So does every thread that is not simulated.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty $body:block)*) => {$(
        #[unsafe(no_mangle)]
        #[allow(unused_unsafe, clippy::redundant_closure_call, reason = "only some bodies are unsafe, or use `?`")]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
            // SAFETY: see the module.
            if CURRENT.get().is_some() && let Some(outcome) = (|| -> Option<Errno<usize>> { unsafe { $body } })() {
                return to_c(outcome) as $result;
            }
            let real = find_real(&REAL, concat!(stringify!($name), "\0"));
            // SAFETY: the real function has this signature.
            unsafe { std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($type),*) -> $result>(real)($($argument),*) }
        }
    )*};
}

fn find_real(cache: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    if cache.load(Ordering::Relaxed).is_null() {
        let name = CStr::from_bytes_with_nul(name.as_bytes()).expect("the name ends with a zero");
        // SAFETY: the name is a C string.
        let real = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
        cache.store(real, Ordering::Relaxed);
    }
    cache.load(Ordering::Relaxed)
}

fn to_c(outcome: Errno<usize>) -> isize {
    outcome.map_or_else(
        |errno| {
            // SAFETY: it is this thread's `errno`.
            unsafe { *libc::__errno_location() = errno };
            -1
        },
        usize::cast_signed,
    )
}

fn duration_of(time: &timespec) -> Duration {
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

fn read_clock() -> Duration {
    enter(|kernel, me| {
        kernel.now += READING;
        kernel.clock_of(me).read(kernel.now)
    })
}

fn after(timeout: Duration) -> Deadline {
    Deadline::Clock(read_clock().saturating_add(timeout))
}

// Threads, time and chance.
replace! {
    fn pthread_create(handle: *mut pthread_t, attributes: *const pthread_attr_t, routine: Routine, argument: *mut c_void) -> c_int {
        *handle = threads::spawn(attributes, routine, argument) as pthread_t;
        Some(Ok(0))
    }
    fn pthread_join(handle: pthread_t, _result: *mut *mut c_void) -> c_int {
        threads::join(handle as usize);
        Some(Ok(0))
    }
    fn pthread_detach(_handle: pthread_t) -> c_int {
        Some(Ok(0))
    }
    fn sched_yield() -> c_int {
        threads::yield_now();
        Some(Ok(0))
    }
    fn syscall(number: c_long, first: *mut c_void, second: usize, third: usize, fourth: *mut c_void, _fifth: usize, _sixth: usize) -> c_long {
        match number {
            libc::SYS_futex => Some(futex(&*first.cast(), second as c_int, third as u32, fourth.cast())),
            libc::SYS_getrandom => Some(Ok(getrandom(first.cast(), second, 0).cast_unsigned())),
            _ => None,
        }
    }
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        let reading = read_clock() + if clock == libc::CLOCK_REALTIME { WALL_CLOCK } else { Duration::ZERO };
        ((*time).tv_sec, (*time).tv_nsec) = (reading.as_secs().cast_signed(), reading.subsec_nanos().into());
        Some(Ok(0))
    }
    fn nanosleep(time: *const timespec, _rest: *mut timespec) -> c_int {
        threads::sleep(after(duration_of(&*time)));
        Some(Ok(0))
    }
    fn clock_nanosleep(_clock: clockid_t, flags: c_int, time: *const timespec, _rest: *mut timespec) -> c_int {
        let time = duration_of(&*time);
        threads::sleep(if flags == libc::TIMER_ABSTIME { Deadline::Clock(time) } else { after(time) });
        Some(Ok(0))
    }
    fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
        enter(|kernel, _| (0..length).for_each(|at| *buffer.add(at) = kernel.random.below(256) as u8));
        Some(Ok(length))
    }
}

/// # Safety
/// For a wait, `timeout` must be null or valid.
unsafe fn futex(word: &AtomicU32, operation: c_int, value: u32, timeout: *const timespec) -> Errno<usize> {
    let deadline = |to_deadline: fn(Duration) -> Deadline| {
        // SAFETY: this is called only for waits.
        let timeout = unsafe { timeout.as_ref() };
        timeout.map(duration_of).map_or(Deadline::Never, to_deadline)
    };
    match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAIT => threads::wait_futex(word, value, deadline(after)),
        libc::FUTEX_WAIT_BITSET => threads::wait_futex(word, value, deadline(Deadline::Clock)),
        libc::FUTEX_WAKE => {
            let woken = enter(|kernel, _| kernel.wake_futex(word.as_ptr().addr(), value as usize));
            threads::preempt();
            Ok(woken)
        }
        other => panic!("operation {other} of futex(2) is not simulated"),
    }
}

// Descriptors of any kind.
replace! {
    fn epoll_create1(_flags: c_int) -> c_int {
        Some(Ok(enter(|kernel, me| kernel.open_epoll(me)) as usize))
    }
    fn eventfd(_value: c_uint, _flags: c_int) -> c_int {
        Some(Ok(enter(|kernel, me| kernel.open(Object::Counter, me)) as usize))
    }
    fn epoll_ctl(epoll: c_int, operation: c_int, descriptor: c_int, event: *mut epoll_event) -> c_int {
        let token = (operation != libc::EPOLL_CTL_DEL).then(|| (*event).u64);
        enter(|kernel, _| kernel.watch(epoll, descriptor, token));
        Some(Ok(0))
    }
    fn epoll_wait(epoll: c_int, events: *mut epoll_event, limit: c_int, timeout_ms: c_int) -> c_int {
        let deadline = u64::try_from(timeout_ms).map_or(Deadline::Never, |ms| after(Duration::from_millis(ms)));
        let ready = wait_for_events(epoll, limit as usize, deadline);
        events.copy_from(ready.as_ptr(), ready.len());
        Some(Ok(ready.len()))
    }
    fn fcntl(descriptor: c_int, command: c_int, _argument: usize) -> c_int {
        is_simulated(descriptor).then(|| match command {
            libc::F_DUPFD_CLOEXEC => Ok(enter(|kernel, me| kernel.open(kernel.object(descriptor), me)) as usize),
            libc::F_GETFL => Ok(libc::O_NONBLOCK as usize),
            _ => Ok(0),
        })
    }
    fn close(descriptor: c_int) -> c_int {
        enter(|kernel, me| match is_simulated(descriptor) {
            true => kernel.close(descriptor),
            false => kernel.machine_of(me).disk.note_close(descriptor),
        });
        is_simulated(descriptor).then_some(Ok(0))
    }
    fn read(descriptor: c_int, buffer: *mut u8, limit: usize) -> isize {
        receive(descriptor, buffer, limit, 0)
    }
    fn write(descriptor: c_int, bytes: *const u8, length: usize) -> isize {
        write_to(descriptor, slice::from_raw_parts(bytes, length))
    }
    fn writev(descriptor: c_int, parts: *const iovec, count: c_int) -> isize {
        write_to(descriptor, &gather(parts, count as usize))
    }
}

/// # Safety
/// As for writev(2).
unsafe fn gather(parts: *const iovec, count: usize) -> Vec<u8> {
    // SAFETY: the caller vouches for the array.
    let parts = unsafe { slice::from_raw_parts(parts, count) };
    // SAFETY: it vouches for each part, too.
    let bytes_of = |part: &iovec| unsafe { slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len) };
    Vec::from_iter(parts.iter().map(bytes_of)).concat()
}

fn write_to(descriptor: c_int, bytes: &[u8]) -> Option<Errno<usize>> {
    if !is_simulated(descriptor) {
        return before_write(descriptor, None, bytes);
    }
    let (outcome, is_socket) = enter(|kernel, _| match kernel.object(descriptor) {
        Object::Socket(socket) => (kernel.send(socket, bytes), true),
        Object::Counter | Object::Epoll(_) => {
            kernel.notify(descriptor);
            (Ok(bytes.len()), false)
        }
    });
    if is_socket && outcome.is_ok() {
        super::machines::count_message();
    }
    threads::preempt();
    Some(outcome)
}

// Sockets.
replace! {
    fn socket(domain: c_int, _kind: c_int, _protocol: c_int) -> c_int {
        assert_eq!(domain, libc::AF_INET, "only IPv4 is simulated");
        Some(Ok(enter(|kernel, me| {
            let socket = kernel.new_socket(kernel.threads.machine_of(me));
            kernel.open(Object::Socket(socket), me) as usize
        })))
    }
    fn bind(descriptor: c_int, address: *const sockaddr_in, _length: socklen_t) -> c_int {
        on_socket(descriptor, |kernel, socket| {
            kernel.bind(socket, address_of(&*address));
            Ok(0)
        })
    }
    fn listen(descriptor: c_int, _backlog: c_int) -> c_int {
        on_socket(descriptor, Kernel::listen)
    }
    fn connect(descriptor: c_int, address: *const sockaddr_in, _length: socklen_t) -> c_int {
        on_socket(descriptor, |kernel, socket| {
            kernel.connect(socket, address_of(&*address));
            Err(libc::EINPROGRESS)
        })
    }
    fn accept4(descriptor: c_int, address: *mut sockaddr_in, length: *mut socklen_t, _flags: c_int) -> c_int {
        Some(enter(|kernel, me| {
            let socket = kernel.accept(kernel.socket(descriptor)?)?;
            store_address(kernel.peer_address(socket), address, length)?;
            Ok(kernel.open(Object::Socket(socket), me) as usize)
        }))
    }
    fn getsockname(descriptor: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        on_socket(descriptor, |kernel, socket| store_address(kernel.local_address(socket), address, length))
    }
    fn getpeername(descriptor: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        on_socket(descriptor, |kernel, socket| store_address(kernel.peer_address(socket), address, length))
    }
    fn setsockopt(descriptor: c_int, _level: c_int, _name: c_int, _value: *const c_void, _length: socklen_t) -> c_int {
        on_socket(descriptor, |_, _| Ok(0))
    }
    fn getsockopt(descriptor: c_int, _level: c_int, name: c_int, value: *mut c_int, _length: *mut socklen_t) -> c_int {
        on_socket(descriptor, |kernel, socket| {
            assert_eq!(name, libc::SO_ERROR, "no other option is simulated");
            *value = kernel.socket_error(socket);
            Ok(0)
        })
    }
    fn shutdown(descriptor: c_int, _how: c_int) -> c_int {
        on_socket(descriptor, |kernel, socket| {
            kernel.end_sending(socket);
            Ok(0)
        })
    }
    fn recv(descriptor: c_int, buffer: *mut u8, limit: usize, flags: c_int) -> isize {
        receive(descriptor, buffer, limit, flags)
    }
    fn send(descriptor: c_int, bytes: *const u8, length: usize, _flags: c_int) -> isize {
        write_to(descriptor, slice::from_raw_parts(bytes, length))
    }
    fn sendmsg(descriptor: c_int, message: *const msghdr, _flags: c_int) -> isize {
        write_to(descriptor, &gather((*message).msg_iov, (*message).msg_iovlen))
    }
}

fn on_socket(
    descriptor: c_int,
    call: impl FnOnce(&mut Kernel, SocketId) -> Errno<usize>,
) -> Option<Errno<usize>> {
    is_simulated(descriptor).then(|| {
        enter(|kernel, _| {
            let socket = kernel.socket(descriptor)?;
            call(kernel, socket)
        })
    })
}

/// # Safety
/// As for recv(2).
unsafe fn receive(descriptor: c_int, buffer: *mut u8, limit: usize, flags: c_int) -> Option<Errno<usize>> {
    let outcome = on_socket(descriptor, |kernel, socket| {
        let bytes = kernel.receive(socket, limit, flags & libc::MSG_PEEK != 0)?;
        // SAFETY: there are at most `limit` bytes.
        unsafe { buffer.copy_from(bytes.as_ptr(), bytes.len()) };
        Ok(bytes.len())
    });
    if matches!(outcome, Some(Ok(1..))) {
        super::machines::count_message();
    }
    outcome
}

fn address_of(address: &sockaddr_in) -> SocketAddrV4 {
    SocketAddrV4::new(
        Ipv4Addr::from_bits(u32::from_be(address.sin_addr.s_addr)),
        u16::from_be(address.sin_port),
    )
}

/// # Safety
/// As for getsockname(2), with room for an IPv4 address.
unsafe fn store_address(address: SocketAddrV4, to: *mut sockaddr_in, length: *mut socklen_t) -> Errno<usize> {
    let stored = sockaddr_in {
        sin_family: libc::AF_INET as _,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr {
            s_addr: address.ip().to_bits().to_be(),
        },
        sin_zero: [0; _],
    };
    // SAFETY: the caller vouches for both pointers.
    unsafe { (to.write(stored), length.write(size_of::<sockaddr_in>() as _)) };
    Ok(0)
}

// Files.
replace! {
    fn pwrite64(descriptor: c_int, bytes: *const u8, length: usize, offset: u64) -> isize {
        before_write(descriptor, Some(offset), slice::from_raw_parts(bytes, length))
    }
    fn fsync(descriptor: c_int) -> c_int {
        Some(sync(descriptor))
    }
    fn fdatasync(descriptor: c_int) -> c_int {
        Some(sync(descriptor))
    }
    fn statx(directory: c_int, path: *const c_char, flags: c_int, mask: c_uint, status: *mut libc::statx) -> c_int {
        if enter(|_, _| libc::statx(directory, path, flags, mask, status)) != 0 {
            return None;
        }
        // All files are as old as the simulation.
        let began = WALL_CLOCK + Clock::default().read(Duration::ZERO);
        ((*status).stx_mtime.tv_sec, (*status).stx_mtime.tv_nsec) = (began.as_secs().cast_signed(), 0);
        Some(Ok(0))
    }
    fn flock(descriptor: c_int, _operation: c_int) -> c_int {
        enter(|kernel, me| kernel.machine_of(me).disk.note_lock(descriptor));
        None
    }
}

fn borrow<'a>(descriptor: c_int) -> BorrowedFd<'a> {
    // SAFETY: it stays open during the call that it was passed to.
    unsafe { BorrowedFd::borrow_raw(descriptor) }
}

/// Leaves the write itself to the real function. Output is no part of the simulation.
fn before_write(descriptor: c_int, offset: Option<u64>, bytes: &[u8]) -> Option<Errno<usize>> {
    if descriptor > libc::STDERR_FILENO {
        threads::preempt();
        enter(|kernel, me| {
            kernel
                .machine_of(me)
                .disk
                .note_write(borrow(descriptor), offset, bytes)
        })
        .expect("the file can be read");
    }
    None
}

/// Takes effect in the middle of its time, so that a write by another thread meanwhile may or may not be durable.
fn sync(descriptor: c_int) -> Errno<usize> {
    let [middle, end] = enter(|kernel, me| {
        if let Some(watcher) = kernel.machine_of(me).sync_watcher.take() {
            kernel.wake(watcher);
        }
        let longest = kernel.machine_of(me).disk.fsync.longest;
        let time = kernel.random.up_to(longest);
        [kernel.now + time / 2, kernel.now + time]
    });
    threads::sleep(Deadline::True(middle));
    enter(|kernel, me| kernel.machine_of(me).disk.sync(borrow(descriptor))).expect("the file is open");
    threads::sleep(Deadline::True(end));
    Ok(0)
}
