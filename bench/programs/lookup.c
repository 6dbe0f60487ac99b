/* Client of the lookup benchmark.
 *
 *   lookup NAME SECONDS      calls getaddrinfo() for so long, and at least once; prints "lookups seconds"
 *
 * If NAME begins with "*", each lookup has a new label in its place.
 */
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static double now(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
	struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *found;
	double begin = now();
	long count = 0;

	if (argc != 3) {
		fprintf(stderr, "usage: lookup NAME SECONDS\n");
		return 2;
	}
	do {
		char new_name[256];
		const char *name = argv[1];
		int failed;

		if (name[0] == '*') {
			snprintf(new_name, sizeof new_name, "n%d-%ld%s", getpid(), count, name + 1);
			name = new_name;
		}
		failed = getaddrinfo(name, "80", &hints, &found);
		if (failed) {
			fprintf(stderr, "lookup: %s: %s\n", name, gai_strerror(failed));
			return 1;
		}
		freeaddrinfo(found);
		count++;
	} while (now() - begin < atof(argv[2]));
	printf("%ld %f\n", count, now() - begin);
	return 0;
}
