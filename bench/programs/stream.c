/* A UDP transfer with the packet sizes and the pacing of QUIC, but without its encryption.
 *
 *   stream serve PORT                             serves one client at a time
 *   stream download|upload ADDRESS PORT SECONDS   prints "datagrams seconds", once at least one has arrived
 *
 * The data travels in bursts, with one system call for each datagram. The receiver sends a short datagram for each burst
 * that has arrived, so only delivered data counts. Both sides accept batches (UDP_GRO), as QUIC libraries do.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/udp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>

enum { DATA_SIZE = 1350, CONTROL_SIZE = 100, BURST = 16, BURSTS_IN_FLIGHT = 4, LOSS_TIMEOUT_US = 20000 };
/* The first byte of a datagram. */
enum { DATA = 'D', REQUEST = 'R', ACKNOWLEDGEMENT = 'A' };

static char received[65536];

static void die(const char *what)
{
	fprintf(stderr, "stream: %s: %s\n", what, strerror(errno));
	exit(1);
}

static double now(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

static int new_socket(void)
{
	int fd = socket(AF_INET, SOCK_DGRAM, 0), buffer_size = 1 << 20, on = 1;

	if (fd < 0)
		die("socket");
	setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &buffer_size, sizeof buffer_size);
	setsockopt(fd, SOL_UDP, UDP_GRO, &on, sizeof on);
	return fd;
}

/* Sends one datagram of this kind, or a burst if the kind is DATA. */
static void transmit(int fd, const struct sockaddr_in *peer, char kind)
{
	char datagram[DATA_SIZE] = { kind };
	size_t size = kind == DATA ? DATA_SIZE : CONTROL_SIZE;

	for (int left = kind == DATA ? BURST : 1; left; left--)
		if (sendto(fd, datagram, size, 0, (const struct sockaddr *)peer, sizeof *peer) < 0)
			die("sendto");
}

static void serve(struct sockaddr_in address)
{
	int fd = new_socket();
	long unacknowledged = 0;

	if (bind(fd, (struct sockaddr *)&address, sizeof address) < 0)
		die("bind");
	for (;;) {
		struct sockaddr_in peer;
		socklen_t length = sizeof peer;
		ssize_t size = recvfrom(fd, received, sizeof received, 0, (struct sockaddr *)&peer, &length);

		if (size < 0)
			die("recvfrom");
		if (received[0] == REQUEST)
			for (int left = size / CONTROL_SIZE; left; left--)
				transmit(fd, &peer, DATA);
		else
			for (unacknowledged += size / DATA_SIZE; unacknowledged >= BURST; unacknowledged -= BURST)
				transmit(fd, &peer, ACKNOWLEDGEMENT);
	}
}

static void transfer(struct sockaddr_in server, int is_download, double seconds)
{
	struct timeval timeout = { .tv_usec = LOSS_TIMEOUT_US };
	int fd = new_socket(), in_flight = 0;
	long delivered = 0;
	double begin = now();

	setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
	while (!delivered || now() - begin < seconds) {
		ssize_t size;

		for (; in_flight <= (BURSTS_IN_FLIGHT - 1) * BURST; in_flight += BURST)
			transmit(fd, &server, is_download ? REQUEST : DATA);
		size = recv(fd, received, sizeof received, 0);
		if (size >= 0) {
			int count = is_download ? size / DATA_SIZE : size / CONTROL_SIZE * BURST;

			delivered += count;
			in_flight -= count;
		} else if (errno == EAGAIN) {
			in_flight = 0;
		} else {
			die("recv");
		}
	}
	printf("%ld %f\n", delivered, now() - begin);
}

int main(int argc, char **argv)
{
	struct sockaddr_in address = { .sin_family = AF_INET };

	if (argc == 3 && !strcmp(argv[1], "serve")) {
		address.sin_port = htons(atoi(argv[2]));
		serve(address);
	} else if (argc == 5 && inet_pton(AF_INET, argv[2], &address.sin_addr) == 1) {
		address.sin_port = htons(atoi(argv[3]));
		transfer(address, !strcmp(argv[1], "download"), atof(argv[4]));
		return 0;
	}
	fprintf(stderr, "stream: see the head of stream.c\n");
	return 2;
}
