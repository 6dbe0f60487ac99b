/* The layer that makes a connection once Python has decided where it goes, as trap/transports/ does. */
#pragma once

#include "../seccomp/seccomp.h"

/* One connect() in progress, as in trap/transports/attempt.py. */
struct attempt {
    const struct call *call;
    int sock, number, family;
    /* For an outside address, `reach` is an EgressPlan, and there are no rows. */
    Object cookie, touched, reach, rotation, rows, row;
    bool is_placeholder;  /* the caller's socket is connected to one of ours */
    bool is_deferred;     /* Python retains the server's socket until the client has sent data */
    bool is_order_cached; /* the rotation supplied the rows */
    long table_version;   /* at which `reach` was decided */
    uint64_t started_at;
    struct connection_addresses addresses;
    /* The address that the program gave, if that is a ClusterIP or is redirected. Otherwise its port is 0. */
    struct name cluster_ip;
    /* A cluster_ip.Translation for a ClusterIP, or None. */
    Object translation;
    /* On this host, the server's socket goes to a waiting accept(), or else into the listener's queue by a carrier. */
    Object listener, waiter;
    int carrier;
    /* Unless this is -1, it is spliced with this connection to a listener of the kernel generator instead. */
    int dialed;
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
    /* Whether the epoll reader has supplied those, and its name for that epoll. */
    bool is_read;
    uint64_t epoll_identity;
    /* The process's epolls, if epoll_find() has left them to epoll_probe_and_move(). */
    Object epolls_to_probe;
    /* Whether epoll_find() has left a recorded registration to epoll_correct(). */
    bool is_recorded;
};

/* attempt.c */
void attempt_describe(struct attempt *);
void attempt_set_addresses(struct attempt *, enum kind);
void attempt_copy_carried(const struct attempt *, int ours);
void attempt_copy_options(const struct attempt *, int ours);
Object attempt_add_end(const struct attempt *, Object cookie, Object options);
bool attempt_close_last(struct attempt *);
Object attempt_install(const struct attempt *, int ours, Object cookie, Object options);
bool attempt_retire_old(struct attempt *, int ours);
Object attempt_exchange(struct attempt *, int ours);

/* balance.c */
struct name attempt_choose_endpoint(struct attempt *, Object translate);
bool attempt_can_fail_over(const struct attempt *);
void attempt_order(struct attempt *);
void attempt_count_turn(const struct attempt *);

/* cached_checks.c */
struct published {
    bool window, defer;
};
struct published published_options(uint64_t cookie, long table_version);
bool are_options_due(uint64_t cookie);
bool keeps_deferring(uint64_t cookie);
void note_declined_deferral(uint64_t cookie);

/* flows.c */
void flows_attach(void);
void flow_record(const struct attempt *, int error);

/* epolls.c */
enum registered { MOVABLE, IMMOVABLE, UNKNOWN };
bool handle_epoll_create(struct call *);
enum registered epoll_find(struct attempt *, bool is_required);
void epoll_correct(const struct attempt *, int ours);
void epoll_probe_and_move(struct attempt *, int ours);

/* epoll_change.c */
int epoll_try_change(const struct attempt *, int operation, int fd);
void epoll_change(const struct attempt *, int operation, int fd);

/* epoll_records.c */
bool handle_epoll_ctl(struct call *);
bool epoll_find_record(struct attempt *);
void epoll_follow_record(const struct attempt *, int ours);

/* epoll_reader.c */
long reference_count(int fd);
enum registered epoll_find_by_reader(struct attempt *, Object epolls, bool is_required);
void epoll_correct_by_reader(const struct attempt *, int ours);

/* touched.c */
void touched_add(Object program, Object cookie, int name);
Object touched_read(const struct attempt *);
void touched_apply_to_remote(Object options, int ours);
Object touched_copy_to_unix(const struct attempt *, int ours);

/* handshakes.c */
Object peer_of(Object row);
bool hosts_are_healthy(Object row);
void answer_connected(const struct attempt *, int ours);
bool handshake_begin(const struct attempt *, Object end, int ours);
bool handshake_park(const struct attempt *, Object end, int ours);
bool handshake_settle(Object cookie, int sock);
bool handshake_connect_again(const struct attempt *, Object end);
void handshakes_serve(void);

/* placeholders.c */
bool placeholder_begin(struct attempt *, int real, Object options, bool parks);
bool placeholder_hand_over(const struct call *, int sock, Object cookie);
void placeholders_serve(void);

/* gate.c */
struct gate_link {
    uint32_t arrivals_map, gates_map, port;
    uint64_t gate;
};
bool gate_find(Object row, struct gate_link *);
int gate_connect(const struct attempt *, const struct gate_link *);

/* header.c */
enum { MAX_HEADER_SIZE = 2048 };
size_t header_write(uint8_t header[MAX_HEADER_SIZE], const struct attempt *);
size_t header_check(const uint8_t *data, size_t size, Object listener, uint32_t source, struct connection_addresses *,
                    Object *header);

/* delivery.c */
int accept_flags(const struct call *);
void notice_untrapped(Object listener, int sock);
bool lacks_awaited_data(Object listener, int end);
bool answer_accept(const struct call *, Object waiter, Object listener, int end, const struct connection_addresses *);
void give_to_waiter(Object listener, Object waiter, int end, const struct connection_addresses *);

/* local.c, remote.c and outside.c: the transports. */
bool connect_local(struct attempt *);
bool connect_remote(struct attempt *);
bool connect_outside(struct attempt *);
