/* Preloaded into a node: a read that the kernel's cache cannot answer takes a millisecond longer. */
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

ssize_t pread64(int fd, void *to, size_t bytes, off64_t at) {
    struct iovec all = {to, bytes};
    ssize_t cached = preadv2(fd, &all, 1, at, RWF_NOWAIT);
    if (cached == (ssize_t)bytes)
        return cached;
    if (cached > 0 || (cached < 0 && errno == EAGAIN))
        usleep(1000);
    return syscall(SYS_pread64, fd, to, bytes, at);
}
