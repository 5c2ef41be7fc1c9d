/*
 * For LD_PRELOAD: a syncfs whose result the test chooses, by creating the file
 * LIBRARY.passes, LIBRARY.fails or LIBRARY.is_killed. It first creates the file
 * "in_syncfs" in the data directory.
 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#define POLL_US 10000
#define MOST_POLLS 30000

int
syncfs(int fd)
{
	close(open("in_syncfs", O_CREAT | O_WRONLY, 0600));
	for (int polls = 0; polls < MOST_POLLS && access(LIBRARY ".fails", F_OK) != 0; polls++)
	{
		if (access(LIBRARY ".passes", F_OK) == 0)
			return 0;
		if (access(LIBRARY ".is_killed", F_OK) == 0)
			raise(SIGKILL);
		usleep(POLL_US);
	}
	errno = EIO;
	return -1;
}
