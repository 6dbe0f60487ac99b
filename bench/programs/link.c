/* Emulates a link with latency between two network namespaces, for kernels without netem. delay.py runs it.
 *
 *   link DEVICE MICROSECONDS NAMESPACE NAMESPACE
 *
 * Creates a TUN device in each namespace, prints "ready", and forwards each packet to the other side after the delay.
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

/* The packets in flight in one direction, oldest first. */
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

static void receive(struct direction *queue, int64_t delay)
{
	for (; queue->count < CAPACITY; queue->count++) {
		struct packet *packet = &queue->ring[(queue->head + queue->count) % CAPACITY];

		packet->length = read(queue->source, packet->bytes, MTU);
		if (packet->length < 0 && errno == EAGAIN)
			return;
		if (packet->length < 0)
			die("read");
		packet->due = now() + delay;
	}
}

/* Delivers the packets that are due. Returns the time at which the next one is due, or INT64_MAX. */
static int64_t deliver(struct direction *queue)
{
	for (; queue->count; queue->count--, queue->head = (queue->head + 1) % CAPACITY) {
		const struct packet *packet = &queue->ring[queue->head];

		if (packet->due > now())
			return packet->due;
		/* EIO: the other device is not up yet. */
		if (write(queue->target, packet->bytes, packet->length) < 0 && errno != EIO)
			die("write");
	}
	return INT64_MAX;
}

int main(int argc, char **argv)
{
	static struct direction queues[2];

	if (argc != 5) {
		fprintf(stderr, "usage: link DEVICE MICROSECONDS NAMESPACE NAMESPACE\n");
		return 2;
	}
	int64_t delay = atoll(argv[2]) * 1000;

	for (int i = 0; i < 2; i++)
		queues[i].source = queues[1 - i].target = make_device(argv[1], argv[3 + i]);
	/* Keep the delay exact: minimise the timer slack and the wait for a core. */
	prctl(PR_SET_TIMERSLACK, 1);
	setpriority(PRIO_PROCESS, 0, -20);
	puts("ready");
	fflush(stdout);

	for (;;) {
		struct pollfd sources[2];
		int64_t next = INT64_MAX;

		for (int i = 0; i < 2; i++) {
			int64_t due = deliver(&queues[i]);

			next = due < next ? due : next;
			sources[i] = (struct pollfd){ .fd = queues[i].source, .events = queues[i].count < CAPACITY ? POLLIN : 0 };
		}
		int64_t left = next - now();
		struct timespec timeout = { 0 };

		if (left > 0)
			timeout = (struct timespec){ left / SECOND, left % SECOND };
		if (ppoll(sources, 2, next == INT64_MAX ? NULL : &timeout, NULL) < 0 && errno != EINTR)
			die("ppoll");
		for (int i = 0; i < 2; i++)
			if (sources[i].revents)
				receive(&queues[i], delay);
	}
}
