/* Sends a process's connections to another region through the test's link. LIBRARY.ports/PORT is a symbolic link to the port to use.
 *
 * A gateway signs the address of its connection, which the link changes. So its connections come from ENTERING, and it is told that they
 * come from LEAVING, where the link uses the same port. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define ENTERING 0x7f000002
#define LEAVING 0x7f000003

int getsockname(int socket, struct sockaddr *address, socklen_t *length)
{
	int (*real)(int, struct sockaddr *, socklen_t *) = dlsym(RTLD_NEXT, "getsockname");
	struct sockaddr_in *own = (struct sockaddr_in *) address;
	int result = real(socket, address, length);

	if (result == 0 && *length == sizeof *own && own->sin_family == AF_INET && own->sin_addr.s_addr == htonl(ENTERING))
		own->sin_addr.s_addr = htonl(LEAVING);
	return result;
}

int connect(int socket, const struct sockaddr *address, socklen_t length)
{
	int (*real)(int, const struct sockaddr *, socklen_t) = dlsym(RTLD_NEXT, "connect");
	struct sockaddr_in target, source = {.sin_family = AF_INET, .sin_addr = {htonl(ENTERING)}};
	char path[4096], port[8] = {0};

	if (address == NULL || address->sa_family != AF_INET || length < sizeof target)
		return real(socket, address, length);
	target = *(const struct sockaddr_in *) address;
	snprintf(path, sizeof path, "%s.ports/%d", LIBRARY, ntohs(target.sin_port));
	if (readlink(path, port, sizeof port - 1) > 0)
	{
		target.sin_port = htons(atoi(port));
		if (strcmp(program_invocation_short_name, "quorum-gateway") == 0)
			bind(socket, (const struct sockaddr *) &source, sizeof source);
	}
	return real(socket, (const struct sockaddr *) &target, sizeof target);
}
