/* A link with delay between two network namespaces, for kernels without netem.
 *
 *   link DEVICE MICROSECONDS NAMESPACE NAMESPACE
 *
 * Makes a TUN device in each namespace, prints "ready", and hands each packet to the other side after the delay.
 * While the queue is full it reads nothing, so every loss shows in the devices' own counters.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

enum { MTU = 1500, CAPACITY = 1024, SECOND = 1000000000 };

struct packet {
	int64_t due;
	ssize_t length;
	char bytes[MTU];
};

/* The packets on their way in one direction, oldest first. */
struct direction {
	int source, target;
	unsigned head, count;
	struct packet ring[CAPACITY];
};

static void die(const char *what)
{
	perror(what);
	exit(1);
}

static int64_t now(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return (int64_t)t.tv_sec * SECOND + t.tv_nsec;
}

static int make_device(const char *name, const char *namespace)
{
	struct ifreq request = { .ifr_flags = IFF_TUN | IFF_NO_PI };
	int fd = open(namespace, O_RDONLY);

	if (fd < 0 || setns(fd, CLONE_NEWNET) < 0)
		die("setns");
	close(fd);
	snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
	fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
	if (fd < 0 || ioctl(fd, TUNSETIFF, &request) < 0)
		die("/dev/net/tun");
	return fd;
}

static void receive(struct direction *way, int64_t delay)
{
	for (; way->count < CAPACITY; way->count++) {
		struct packet *packet = &way->ring[(way->head + way->count) % CAPACITY];

		packet->length = read(way->source, packet->bytes, MTU);
		if (packet->length < 0 && errno == EAGAIN)
			return;
		if (packet->length < 0)
			die("read");
		packet->due = now() + delay;
	}
}

/* Delivers what is due. Returns when the next packet is, or INT64_MAX. */
static int64_t deliver(struct direction *way)
{
	for (; way->count; way->count--, way->head = (way->head + 1) % CAPACITY) {
		const struct packet *packet = &way->ring[way->head];

		if (packet->due > now())
			return packet->due;
		/* EIO: the other device is not up yet. */
		if (write(way->target, packet->bytes, packet->length) < 0 && errno != EIO)
			die("write");
	}
	return INT64_MAX;
}

int main(int argc, char **argv)
{
	static struct direction ways[2];

	if (argc != 5) {
		fprintf(stderr, "usage: link DEVICE MICROSECONDS NAMESPACE NAMESPACE\n");
		return 2;
	}
	int64_t delay = atoll(argv[2]) * 1000;

	for (int i = 0; i < 2; i++)
		ways[i].source = ways[1 - i].target = make_device(argv[1], argv[3 + i]);
	/* A cable is punctual, and does not queue for a core. */
	prctl(PR_SET_TIMERSLACK, 1);
	setpriority(PRIO_PROCESS, 0, -20);
	puts("ready");
	fflush(stdout);

	for (;;) {
		struct pollfd sources[2];
		int64_t next = INT64_MAX;

		for (int i = 0; i < 2; i++) {
			int64_t due = deliver(&ways[i]);

			next = due < next ? due : next;
			sources[i] = (struct pollfd){ .fd = ways[i].source, .events = ways[i].count < CAPACITY ? POLLIN : 0 };
		}
		int64_t left = next - now();
		struct timespec timeout = { 0 };

		if (left > 0)
			timeout = (struct timespec){ left / SECOND, left % SECOND };
		if (ppoll(sources, 2, next == INT64_MAX ? NULL : &timeout, NULL) < 0 && errno != EINTR)
			die("ppoll");
		for (int i = 0; i < 2; i++)
			if (sources[i].revents)
				receive(&ways[i], delay);
	}
}
