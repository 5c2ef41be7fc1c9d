/*
 * For LD_PRELOAD: kills the process before call number $KILL_AT of those that
 * rename, remove, create or sync a path that contains $KILL_PATH.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static atomic_int calls;

static void
count(const char *path)
{
	if (strstr(path, getenv("KILL_PATH")) && ++calls == atoi(getenv("KILL_AT")))
		raise(SIGKILL);
}

int
rename(const char *from, const char *to)
{
	count(to);
	return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int
unlink(const char *path)
{
	count(path);
	return unlinkat(AT_FDCWD, path, 0);
}

int
mkdir(const char *path, mode_t mode)
{
	count(path);
	return mkdirat(AT_FDCWD, path, mode);
}

int
fsync(int fd)
{
	char		link[32];
	char		path[PATH_MAX] = "";

	snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
	if (readlink(link, path, sizeof(path) - 1) > 0)
		count(path);
	return syscall(SYS_fsync, fd);
}
