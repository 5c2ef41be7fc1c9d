/* Sends a process's connections to another region through the test's link. LIBRARY.ports/PORT is a symbolic link to the port to use. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int connect(int socket, const struct sockaddr *address, socklen_t length)
{
	int (*real)(int, const struct sockaddr *, socklen_t) = dlsym(RTLD_NEXT, "connect");
	struct sockaddr_in target;
	char path[4096], port[8] = {0};

	if (address == NULL || address->sa_family != AF_INET || length < sizeof target)
		return real(socket, address, length);
	target = *(const struct sockaddr_in *) address;
	snprintf(path, sizeof path, "%s.ports/%d", LIBRARY, ntohs(target.sin_port));
	if (readlink(path, port, sizeof port - 1) > 0)
		target.sin_port = htons(atoi(port));
	return real(socket, (const struct sockaddr *) &target, sizeof target);
}
