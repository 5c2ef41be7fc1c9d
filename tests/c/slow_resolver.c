/*
 * For LD_PRELOAD: a resolver for which every name is 127.0.0.1. While the file
 * LIBRARY.is_slow exists, it answers as late as glibc does when its first name
 * server is silent. While LIBRARY.fails exists, no name server answers.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <unistd.h>

#define NAME_SERVER_TIMEOUT_S 5

int
getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found)
{
	__typeof__(getaddrinfo) *original = dlsym(RTLD_NEXT, "getaddrinfo");

	if (host == NULL || host[0] < 'a')
		return original(host, service, hints, found);
	if (access(LIBRARY ".is_slow", F_OK) == 0)
		sleep(NAME_SERVER_TIMEOUT_S);
	if (access(LIBRARY ".fails", F_OK) == 0)
		return EAI_AGAIN;
	return original("127.0.0.1", service, hints, found);
}
