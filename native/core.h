/* The compiled core: the worker's loop, and the commonest cases of its calls.
 *
 * It has no state of its own. It works on the objects of the worker in Python (names.h), and takes all decisions from
 * there. A handler returns false when it declines a call: it has changed nothing then, and Python answers from the
 * start. What turns out rare halfway goes to a function of trap/core_support.py.
 */
#pragma once

#include "scope.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* As in table/ends.py. */
enum kind { UNIX = 1, TCP, EGRESS, REMOTE, INGRESS };
/* In the order of core_support.COUNTERS. */
enum counter {
    TRAPS,
    BY_CORE,
    ASSISTED,
    PYTHON_EVENTS,
    OVER_UNIX,
    OVER_TCP,
    TO_REMOTE,
    ACCEPTED,
    ARRIVED,
    ARRIVED_BY_CORE,
    COUNTER_COUNT
};

/* module.c: the parts of the worker that stay the same for its life. */
extern struct core {
    Object worker, support, events, ends, ends_by_cookie, listeners, listeners_by_cookie, accepting, pending, hosts;
    Object handshakes;
    uint64_t *counters[COUNTER_COUNT], *pending_slots;
    struct timeval shortest;
    int buffer_option, buffer_size, nothing, epoll, handshakes_epoll;
    bool pass_rights, roomy;
    pid_t pid;
    uid_t uid;
} core;
uint64_t *words_of(Object view);

#define SUPPORT(name) FINAL(GET(core.support, name))
#define PYTHON(name, ...) CALL(SUPPORT(name), __VA_ARGS__)
/* For a function behind functools.lru_cache: only its first call with these arguments runs Python code. */
#define CACHED(name, ...) C_CALL(SUPPORT(name), __VA_ARGS__)
static inline void count(enum counter which) { ++*core.counters[which]; }

struct call {
    Object program;
    int listener;
    struct seccomp_notif raw;
};
#define ARGUMENT(call, index) ((call)->raw.data.args[index])
#define INT_ARGUMENT(call, index) ((int)ARGUMENT(call, index))

/* An address as the table keeps it, and a port in network order. */
struct __attribute__((packed)) name {
    uint8_t address[16];
    uint16_t port;
};

/* As peer/handoff.py sends it. */
struct __attribute__((packed)) note {
    uint8_t kind;
    struct name client, server;
    uint64_t word;
};

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    struct sockaddr_storage room;
};

/* notify.c: the kernel's side of a call. False, or an errno, when it fails. */
bool call_receive(struct call *);
bool call_is_made(const struct call *);
bool call_answer(const struct call *, int error);
void call_continue(const struct call *);
int call_replace(const struct call *, int ours, int number, bool cloexec);
int call_hand_over(const struct call *, int ours, bool cloexec);
static inline bool is_cancelled(int error) { return error == ENOENT || error == ESRCH || error == EINPROGRESS; }

/* caller.c: its memory and descriptors. */
Object call_object(const struct call *);
struct call call_from(Object program, Object object);
Object caller_thread(const struct call *);
Object caller_process(const struct call *);
int caller_copy(const struct call *, int number);
size_t caller_describe(const struct call *, int number, char *text, size_t room);
bool caller_read(const struct call *, uint64_t address, void *to, size_t size);
int caller_write_value(const struct call *, const void *value, size_t size);
int caller_write_name(const struct call *, int family, struct name);

/* sockets.c */
Object cookie_of(int fd);
bool is_own_socket(Object program, int fd);
int tcp_state(int fd);
int int_option(int fd, int level, int name);
void set_int_option(int fd, int level, int name, int value);
void reset_at_close(int fd, bool on);
int poll_readable(int fd, int milliseconds);
bool is_v4(struct name);
struct name name_decode(const union address *);
socklen_t name_encode(union address *, int family, struct name);
struct name name_from(Object address, Object port);
Object name_object(struct name);

/* ends.c */
Object end_add(Object program, Object cookie, int family, bool server, const struct note *, Object options);
void end_connected(Object end);

/* handoff.c */
Object note_object(const struct note *);
int carrier_open(Object row);
bool carrier_send(int carrier, int end, const struct note *);
int carrier_receive(int carrier, struct note *);

/* waiting_calls.c */
bool can_park(const struct call *);
Object call_park(const struct call *, Object clean_ups);
void call_unpark(Object waiter);
bool is_untimed(int listener);
void waiter_park(const struct call *, Object listener, int fd);
Object waiter_first(Object listener);
void waiter_leave(Object listener, Object waiter);
void waiter_answered(Object waiter);
void listener_arm(Object listener);
void listener_let_go(Object listener);

/* accept.c */
bool handle_accept(struct call *);
bool wake_waiter(Object listener);
void give_to_waiter(Object listener, Object waiter, int end, const struct note *);

/* One connect() on its way, as in trap/transports/attempt.py. */
struct attempt {
    const struct call *call;
    int sock, number, family;
    Object cookie, touched, reach, rotation, rows, row;
    uint64_t began;
    struct note note;
    /* On this host the server's end goes to a call that waits, or else by a carrier. */
    Object listener, waiter;
    int carrier;
    /* After attempt_describe(). */
    char description[256];
    bool nonblocking, cloexec;
    struct carried {
        int keep_alive;
        struct linger linger;
        struct timeval receive_timeout, send_timeout;
    } carried;
    /* After epoll_find(): our copy of the epoll that has the socket, or -1. */
    int epoll;
    struct epoll_event registration;
};

/* attempt.c */
void attempt_describe(struct attempt *);
void attempt_name_ends(struct attempt *, enum kind);
void attempt_dress(const struct attempt *, int ours);
bool attempt_close_last(struct attempt *);

/* balance.c */
void attempt_order(struct attempt *);
void attempt_count_turn(const struct attempt *);

/* flows.c */
void flows_attach(void);
uint64_t since_boot(void);
void flow_record(const struct attempt *, int error);

/* epolls.c */
enum registered { MOVABLE, IMMOVABLE, UNKNOWN };
enum registered epoll_find(struct attempt *);
void epoll_change(const struct attempt *, int operation, int fd);

/* connect.c, and its transports local.c and remote.c */
bool handle_connect(struct call *);
bool memory_is_short(void);
bool connect_local(struct attempt *);
bool connect_remote(struct attempt *);

/* handshakes.c */
void answer_connected(const struct attempt *, Object end, int ours);
bool handshake_begin(const struct attempt *, Object end, int ours);
bool handshake_settle(Object cookie, int sock);
bool handshake_connect_again(const struct attempt *, Object end);
void handshakes_serve(void);

/* header.c */
enum { HEADER_LARGEST = 2048 };
size_t header_write(uint8_t header[HEADER_LARGEST], const struct attempt *);
size_t header_check(const uint8_t *data, size_t size, Object listener, uint32_t source, struct note *);

/* arrivals.c, options.c, socket_names.c, pass_through.c, loop.c */
void take_arrival(Object arrivals, Object listener);
bool handle_getsockopt(struct call *);
bool handle_setsockopt(struct call *);
bool handle_getsockname(struct call *);
bool handle_getpeername(struct call *);
bool pass_through(struct call *);
bool answer_call(struct call *);
bool guarded(void (*body)(void *), void *argument);
void serve(Object programs, Object answer_in_python, Object program_ended);
double now(void);
