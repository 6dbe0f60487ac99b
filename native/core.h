/* The compiled core runs the worker's event loop, and handles the most common trapped calls.
 *
 * It has no state of its own: it reads and writes the worker's Python objects (names.h), and Python makes all
 * decisions. A handler returns false to decline a call. It has then changed nothing, and Python handles the call from
 * the start. A rare case that appears halfway through a call is passed to a function of trap/core_support.py.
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

/* The kinds of connection end, as in table/ends.py. */
enum kind { UNIX = 1, TCP, EGRESS, REMOTE, INGRESS };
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
    COUNTER_COUNT
};

/* module.c: the worker's components and settings that never change while it runs. */
extern struct core {
    Object worker, support, events, ends, ends_by_cookie, listeners, listeners_by_cookie, accepting, pending, hosts;
    Object handshakes;
    uint64_t *counters[COUNTER_COUNT], *pending_slots;
    struct timeval min_timeout;
    int buffer_option, buffer_size, placeholder_fd, epoll, handshakes_epoll;
    bool pass_rights, buffers_suffice;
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

/* A 16-byte address as the service table stores it, and a port in network byte order. */
struct __attribute__((packed)) name {
    uint8_t address[16];
    uint16_t port;
};

/* The addresses that travel with a server's socket to its listener, in the format of peer/handoff.py. */
struct __attribute__((packed)) note {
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

/* notify.c: receives and answers trapped calls. Each function returns false, or an errno, on failure. */
bool call_receive(struct call *);
bool call_is_pending(const struct call *);
bool call_send(const struct call *, int value, int error);
bool call_send_continue(const struct call *);
int call_install(const struct call *, int ours, bool cloexec);
int call_replace(const struct call *, int ours, int number, bool cloexec);
int call_hand_over(const struct call *, int ours, bool cloexec);
static inline bool is_cancelled(int error) { return error == ENOENT || error == ESRCH || error == EINPROGRESS; }

/* answers.c: sends answers after the current event. */
void call_answer(const struct call *, int error);
void call_continue(const struct call *);
int call_answer_with_socket(const struct call *, Object listener, int ours, Object cookie, bool cloexec);
void call_interrupted(const struct call *, int error);
void answers_send(void);

/* caller.c: accesses the calling thread's memory and descriptors. */
Object call_object(const struct call *);
struct call call_from(Object program, Object object);
Object caller_thread(const struct call *);
Object caller_process(const struct call *);
int caller_copy(const struct call *, int number);
int caller_copy_or_answer(const struct call *);
size_t caller_describe(const struct call *, int number, char *text, size_t capacity);
bool caller_read(const struct call *, uint64_t address, void *to, size_t size);
int caller_write_value(const struct call *, const void *value, size_t size);
int caller_write_name(const struct call *, int family, struct name, uint32_t scope);

/* sockets.c */
Object cookie_of(int fd);
bool is_own_socket(Object program, int fd);
int tcp_state(int fd);
bool is_connected(int sock);
int int_option(int fd, int level, int name);
void set_int_option(int fd, int level, int name, int value);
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
Object end_add(Object program, Object cookie, int family, bool server, const struct note *, Object options);
void end_set_option(Object end, Object key, Object value);
void end_allow_rebinding(Object end, int sock);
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
void listener_release(Object listener);

/* accept.c */
bool handle_accept(struct call *);
bool wake_waiter(Object listener);
void give_to_waiter(Object listener, Object waiter, int end, const struct note *);

/* One connect() in progress, as in trap/transports/attempt.py. */
struct attempt {
    const struct call *call;
    int sock, number, family;
    /* For an outside address, `reach` is an EgressPlan, and there are no rows. */
    Object cookie, touched, reach, rotation, rows, row;
    bool is_order_cached; /* the rotation supplied the rows */
    uint64_t started_at;
    struct note note;
    /* The address that the program gave, if that is a ClusterIP or is redirected. Otherwise its port is 0. */
    struct name cluster_ip;
    /* A cluster_ip.Translation for a ClusterIP, or None. */
    Object translation;
    /* On this host, the server's socket goes to a waiting accept(), or else into the listener's queue by a carrier. */
    Object listener, waiter;
    int carrier;
    /* Set by attempt_describe(). */
    char description[256];
    bool nonblocking, cloexec;
    struct carried {
        int keep_alive;
        struct linger linger;
        struct timeval receive_timeout, send_timeout;
    } carried;
    /* Set by epoll_find(): our copy of the epoll in which the socket is registered, or -1. */
    int epoll;
    struct epoll_event registration;
};

/* attempt.c */
void attempt_describe(struct attempt *);
void attempt_set_addresses(struct attempt *, enum kind);
void attempt_copy_carried(const struct attempt *, int ours);
void attempt_copy_options(const struct attempt *, int ours);
Object attempt_add_end(const struct attempt *, Object cookie, Object options);
bool attempt_close_last(struct attempt *);
Object attempt_exchange(struct attempt *, int ours);

/* balance.c */
struct name attempt_choose_endpoint(struct attempt *, Object translate);
bool attempt_can_fail_over(const struct attempt *);
void attempt_order(struct attempt *);
void attempt_count_turn(const struct attempt *);

/* flows.c */
void flows_attach(void);
uint64_t since_boot(void);
void flow_record(const struct attempt *, int error);

/* epolls.c */
enum registered { MOVABLE, IMMOVABLE, UNKNOWN };
bool handle_epoll_create(struct call *);
enum registered epoll_find(struct attempt *, bool is_required);
void epoll_change(const struct attempt *, int operation, int fd);

/* connect.c, and its transports local.c, remote.c and outside.c */
bool handle_connect(struct call *);
bool memory_is_short(void);
bool connect_local(struct attempt *);
bool connect_remote(struct attempt *);
bool connect_outside(struct attempt *);

/* touched.c */
void touched_add(Object program, Object cookie, int name);
Object touched_copy_to_unix(const struct attempt *, int ours);

/* unix_connect.c */
bool connect_unix_socket(const struct call *, const union address *, size_t size);

/* handshakes.c */
void answer_connected(const struct attempt *, int ours);
bool handshake_begin(const struct attempt *, Object end, int ours);
bool handshake_park(const struct attempt *, Object end, int ours);
bool handshake_settle(Object cookie, int sock);
bool handshake_connect_again(const struct attempt *, Object end);
void handshakes_serve(void);

/* header.c */
enum { MAX_HEADER_SIZE = 2048 };
size_t header_write(uint8_t header[MAX_HEADER_SIZE], const struct attempt *);
size_t header_check(const uint8_t *data, size_t size, Object listener, uint32_t source, struct note *, Object *header);

/* arrivals.c, options.c, socket_names.c, pass_through.c, outside.c, loop.c */
void accept_arrival(Object arrivals, Object listener);
void option_apply(int sock, Object option, const void *value, socklen_t size);
bool handle_getsockopt(struct call *);
bool handle_setsockopt(struct call *);
bool handle_getsockname(struct call *);
bool handle_getpeername(struct call *);
bool pass_socket(const struct call *, int sock);
bool pass_through(struct call *);
bool pass_outside_option(struct call *);
bool answer_call(struct call *);
bool guarded(void (*body)(void *), void *argument);
void serve(Object programs, Object answer_in_python, Object program_ended);
double now(void);
