/* The layer of the worker's state and of sockets. Nothing here knows of trapped calls. */
#pragma once

#include "../python/scope.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The kinds of connection end, as in table/connections/ends.py. */
enum kind { UNIX = 1, TCP, EGRESS, REMOTE, INGRESS, KERNEL };
/* The worker's counters, in the order of core_support.COUNTERS. */
enum counter {
    TRAPS,
    BY_CORE,
    ASSISTED,
    PYTHON_EVENTS,
    OVER_UNIX,
    OVER_TCP,
    TO_REMOTE,
    TO_OUTSIDE,
    ACCEPTED,
    ARRIVED,
    ARRIVED_BY_CORE,
    OPTIONS_EVICTED,
    THROUGH_GATE,
    COUNTER_COUNT
};

/* worker.c: the worker's components and settings that never change while it runs. */
extern struct core {
    Object worker, support, events, ends, ends_by_cookie, listeners, listeners_by_cookie, accepting, pending, hosts;
    Object handshakes;
    uint64_t *counters[COUNTER_COUNT], *pending_slots;
    struct timeval min_timeout;
    int buffer_option, buffer_size, placeholder_fd, epoll, handshakes_epoll, placeholders_epoll;
    int epoll_reader; /* the descriptor of that BPF program, or -1 */
    bool pass_rights;
    pid_t pid;
    uid_t uid;
    gid_t gid;
} core;
void worker_attach(Object worker, Object support);
bool guarded(void (*body)(void *), void *argument);
bool memory_is_short(void);

#define SUPPORT(name) FINAL(GET(core.support, name))
#define PYTHON(name, ...) CALL(SUPPORT(name), __VA_ARGS__)
/* For a function behind functools.lru_cache: only its first call with these arguments runs Python code. */
#define CACHED(name, ...) C_CALL(SUPPORT(name), __VA_ARGS__)
static inline void count(enum counter which) { ++*core.counters[which]; }

/* clocks.c */
double now(void);
uint64_t since_boot(void);

/* A 16-byte address as the service table stores it, and a port in network byte order. */
struct __attribute__((packed)) name {
    uint8_t address[16];
    uint16_t port;
};

/* The addresses that travel with a server's socket to its listener, in the format of peer/handoff.py. */
struct __attribute__((packed)) connection_addresses {
    uint8_t kind;
    struct name client, server;
    uint64_t word;
};

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    struct sockaddr_storage storage;
};

/* sockets.c */
Object cookie_of(int fd);
bool is_own_socket(Object program, int fd);
int tcp_state(int fd);
bool is_connected(int sock);
int int_option(int fd, int level, int name);
void set_int_option(int fd, int level, int name, int value);
void option_apply(int sock, Object option, const void *value, socklen_t size);
void reset_at_close(int fd, bool on);
int poll_readable(int fd, int milliseconds);
bool is_v4(struct name);
struct name name_of(int sock);
struct name name_decode(const union address *);
socklen_t name_encode(union address *, int family, struct name);
bool is_link_local(struct name);
uint32_t name_scope(Object program, int sock, struct name);
struct name name_from(Object address, Object port);
Object name_object(struct name);

/* ends.c */
Object end_add(Object program, Object cookie, int family, bool server, const struct connection_addresses *,
               Object options);
void end_set_option(Object end, Object key, Object value);
void end_allow_rebinding(Object end, int sock);
void end_connected(Object end);
void end_forget(Object end);

/* handoff.c */
Object addresses_object(const struct connection_addresses *);
int carrier_open(Object row);
bool carrier_send(int carrier, int end, const struct connection_addresses *);
int carrier_receive(int carrier, struct connection_addresses *);
