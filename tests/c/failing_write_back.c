/*
 * For LD_PRELOAD: a sync_file_range that reports a lost write to callers that
 * wait for the result. PostgreSQL's own calls do not wait. syncfs still succeeds.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>

int
sync_file_range(int fd, off64_t offset, off64_t bytes, unsigned int flags)
{
	if (!(flags & SYNC_FILE_RANGE_WAIT_AFTER))
		return 0;
	errno = EIO;
	return -1;
}
