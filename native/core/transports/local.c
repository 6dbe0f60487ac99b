/* Connects to a service on this host, by TCP inside the client's namespace or by a Unix pair. It mirrors unix.py,
 * tcp.py, acceptors.py and own_port.py in trap/transports/. A listener of the kernel generator is reached through its
 * gate, as in features/kernel/worker/direct.py.
 */
#include "transports.h"

#include <sys/stat.h>

#ifndef SO_PASSRIGHTS
#define SO_PASSRIGHTS 83
#endif

enum { LOOPBACK_MS = 50 };

static bool has_set_any(const struct attempt *attempt, Object options)
{
    return !is_true(C_METHOD(options, isdisjoint, attempt->touched));
}

static void deliver(const struct attempt *attempt, int theirs, const struct connection_addresses *addresses)
{
    if (attempt->dialed >= 0) {
        reset_at_close(theirs, false);
        METHOD(GET(core.worker, gate_dialer), splice, integer(theirs), integer(attempt->dialed));
    } else if (attempt->is_deferred) {
        if (!is_true(METHOD(GET(core.worker, deferred), retain_packed, attempt->row, integer(disown(theirs)),
                            bytes_of(addresses, sizeof *addresses), GET(attempt->call->program, number))))
            note_declined_deferral(as_unsigned(GET(attempt->row, cookie)));
    } else if (attempt->waiter) {
        give_to_waiter(attempt->listener, attempt->waiter, theirs, addresses);
    } else if (!carrier_send(attempt->carrier, theirs, addresses)) { /* the listener has just closed */
        PYTHON(put_in_queue, core.worker, attempt->call->program, attempt->row, integer(theirs),
               addresses_object(addresses), boolean(addresses->word));
    }
}

static void fail(const struct attempt *attempt, int error)
{
    flow_record(attempt, error);
    call_answer(attempt->call, error);
}

/* TCP */

/* Close any connections in a listener's queue, because the worker did not make them. */
static void drain(int listener)
{
    int stray;
    while (poll_readable(listener, 0) == POLLIN && (stray = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0)
        close(stray);
}

/* Accept the peer of the socket with this name, which has just connected. Return -1 if it does not arrive. */
static int accept_peer(int listener, struct name client)
{
    while (poll_readable(listener, LOOPBACK_MS) == POLLIN) {
        union address address;
        int theirs = accept4(listener, &address.any, &(socklen_t){sizeof address}, SOCK_CLOEXEC);
        if (theirs < 0 && (errno == EAGAIN || errno == ECONNABORTED))
            continue;
        checked(theirs);
        struct name peer = name_decode(&address);
        if (!memcmp(&peer, &client, sizeof peer))
            return own(theirs);
        close(theirs);
    }
    return -1;
}

/* Return the key and the address of the acceptor that the program's connections lead to. */
static Object choose_acceptor(const struct attempt *attempt)
{
    Object v4 = boolean(is_v4(attempt->addresses.server)), index = GET(attempt->call->program, acceptor_index);
    return CACHED(acceptor_for, integer(attempt->family), v4, GET(attempt->row, dual), index);
}

/* Connect to the worker's acceptor. Return the accepted socket or -1, and set `error` to the result of connect().
 * Like its acceptor, that socket is set to reset at close.
 */
static int to_acceptor(const struct attempt *attempt, int *error)
{
    Object program = attempt->call->program, acceptor_choice = choose_acceptor(attempt);
    Object found = lookup(GET(program, acceptors), item(acceptor_choice, 0));
    if (!found) {
        *error = EADDRNOTAVAIL;
        return -1;
    }
    int acceptor = (int)as_int(C_METHOD(found, fileno));
    drain(acceptor);
    union address inside;
    socklen_t size = (socklen_t)copy_bytes(&inside, sizeof inside, item(acceptor_choice, 1));
    *error = connect(attempt->sock, &inside.any, size) ? errno : 0;
    if (*error && *error != EINPROGRESS)
        return -1;
    struct name client = name_of(attempt->sock);
    if (ntohs(client.port) % 2 != GET_INT(program, port_parity))
        PYTHON(avoid_crowding, program, integer(ntohs(client.port)));
    int theirs = accept_peer(acceptor, client);
    if (theirs < 0)
        *error = ECONNREFUSED;
    return theirs;
}

static bool is_to_itself(const struct attempt *attempt)
{
    return !attempt->cluster_ip.port && GET_INT(attempt->row, program) == GET_INT(attempt->call->program, number);
}

/* Return whether the program's only listener at the port has a TCP socket that accepts without waiting for data. */
static bool has_plain_own_port(const struct attempt *attempt)
{
    Object listener = attempt->listener;
    int native = listener && !IS(listener, is_shared) ? (int)GET_INT(listener, native) : -1;
    return length(attempt->rows) == 1 && native >= 0 && is_own_socket(attempt->call->program, native) &&
           !int_option(native, IPPROTO_TCP, TCP_DEFER_ACCEPT);
}

/* Connect without blocking for long, because a filter of the program may drop the SYN. Return the errno, or 0. */
static int connect_briefly(int sock, const union address *address, socklen_t size)
{
    struct timeval saved, brief = {.tv_usec = LOOPBACK_MS * 1000};
    if (checked(fcntl(sock, F_GETFL)) & O_NONBLOCK)
        return connect(sock, &address->any, size) ? errno : 0;
    checked(getsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &saved, &(socklen_t){sizeof saved}));
    checked(setsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &brief, sizeof brief));
    int error = connect(sock, &address->any, size) ? errno : 0;
    checked(setsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &saved, sizeof saved));
    return error == EINPROGRESS ? ETIMEDOUT : error;
}

/* Like to_acceptor(), for the TCP socket of the program's own listener. A failure leaves the socket unconnected. */
static int to_own_port(struct attempt *attempt, int *error)
{
    int native = (int)GET_INT(attempt->listener, native);
    drain(native);
    union address server;
    *error = connect_briefly(attempt->sock, &server, name_encode(&server, attempt->family, attempt->addresses.server));
    struct name client = name_of(attempt->sock);
    int theirs = !*error || *error == EINPROGRESS ? accept_peer(native, client) : -1;
    if (theirs < 0) {
        checked(connect(attempt->sock, &(struct sockaddr){.sa_family = AF_UNSPEC}, sizeof(struct sockaddr)));
        return -1;
    }
    reset_at_close(theirs, true);
    attempt->addresses.client = client;
    no_exception(
        PySet_Add(GET(attempt->call->program, connection_ports), integer(ntohs(attempt->addresses.server.port))));
    struct stat owner;
    checked(fstat(native, &owner));
    if (owner.st_uid != core.uid && fchown(theirs, owner.st_uid, owner.st_gid))
        errno = 0; /* the socket then shows the switch's user */
    return theirs;
}

/* Connect by TCP. Return false, with the socket unconnected, if Python must find an acceptor with a source port left.
 */
static bool over_tcp(struct attempt *attempt)
{
    const struct call *call = attempt->call;
    attempt->addresses.kind = TCP;
    int error, theirs = is_to_itself(attempt) ? to_own_port(attempt, &error) : -1;
    if (theirs < 0 && (theirs = to_acceptor(attempt, &error)) < 0) {
        if (error == EADDRNOTAVAIL)
            return false;
        fail(attempt, error);
        return true;
    }
    attempt_add_end(attempt, attempt->cookie, NULL);
    deliver(attempt, theirs, &attempt->addresses);
    count(OVER_TCP);
    flow_record(attempt, 0);
    call_answer(call, error);
    return true;
}

/* The Unix pair */

static bool unix_is_wanted(const struct attempt *attempt)
{
    if (attempt->touched && has_set_any(attempt, SUPPORT(TCP_ONLY)))
        return false;
    Object client_transport = GET(GET(attempt->call->program, options), transport);
    return is_true(CACHED(unix_is_wanted, client_transport, GET(attempt->row, transport)));
}

/* Replace the caller's socket with ours. Return false if the caller keeps its own. */
static bool swap(struct attempt *attempt, int ours)
{
    const struct call *call = attempt->call;
    /* Update the epoll first, so that it has one of the two sockets even if the worker dies here. */
    epoll_change(attempt, EPOLL_CTL_ADD, ours);
    errno = call_replace(call, ours, attempt->number, attempt->cloexec);
    if (is_cancelled(errno))
        return false;
    checked(-errno);
    epoll_correct(attempt, ours);
    if (attempt_close_last(attempt))
        return true;
    long old = as_int(PYTHON(swap_dups, call->program, call_object(call),
                             keep(PyBytes_FromString(attempt->description)), integer(ours), integer(attempt->epoll)));
    if (old >= 0)
        attempt->sock = own(old);
    return old < 0;
}

/* Connect by a Unix pair. Return false if TCP has to be used instead. */
static bool over_unix(struct attempt *attempt)
{
    const struct call *call = attempt->call;
    int pair[2];
    checked(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair));
    int ours = own(pair[0]), theirs = own(pair[1]);
    for (int side = 0; side < 2; side++) {
        set_int_option(pair[side], SOL_SOCKET, core.buffer_option, core.buffer_size);
        if (core.pass_rights)
            set_int_option(pair[side], SOL_SOCKET, SO_PASSRIGHTS, 0);
    }
    struct connection_addresses addresses = attempt->addresses;
    if (!attempt->waiter) { /* handoff.reset_unless_accepted */
        checked(send(ours, "", 1, MSG_NOSIGNAL));
        addresses.word = htobe64(1);
    }
    attempt_copy_options(attempt, ours);
    Object cookie = cookie_of(ours), options = NULL;
    if (attempt->touched)
        options = touched_copy_to_unix(attempt, ours);
    Object end = attempt_add_end(attempt, cookie, options);
    bool swapped = swap(attempt, ours);
    close_now(ours); /* if the program did not get it, this removes it from the epolls */
    if (!swapped) {
        METHOD(core.ends, forget, cookie);
        return false;
    }
    deliver(attempt, theirs, &addresses);
    end_connected(end);
    count(OVER_UNIX);
    flow_record(attempt, 0);
    SET(end, in_progress, boolean(attempt->nonblocking));
    call_answer(call, attempt->nonblocking ? EINPROGRESS : 0);
    return true;
}

/* The gate */

static bool gate_is_wanted(const struct attempt *attempt)
{
    if (!no_exception(PyObject_RichCompareBool(GET(attempt->row, transport), NAME_kernel, Py_EQ)))
        return false;
    if (attempt->touched && has_set_any(attempt, SUPPORT(TCP_ONLY)))
        return false;
    Object options = GET(attempt->call->program, options);
    return is_true(CACHED(may_dial_gates, GET(options, transport), GET(options, egress),
                          boolean(IS(options, egress_allow)), GET(options, sandbox)));
}

/* Connect straight to a listener of the kernel generator. Return false if the client must take the fallback. */
static bool through_gate(struct attempt *attempt, const struct gate_link *link)
{
    attempt_set_addresses(attempt, KERNEL);
    int ours = gate_connect(attempt, link);
    if (ours < 0)
        return false;
    attempt_copy_carried(attempt, ours);
    if (!attempt->nonblocking)
        checked(fcntl(ours, F_SETFL, 0));
    Object cookie = cookie_of(ours);
    attempt_add_end(attempt, cookie, NULL);
    if (!swap(attempt, ours)) {
        METHOD(core.ends, forget, cookie);
        epoll_change(attempt, EPOLL_CTL_DEL, ours);
        attempt->dialed = ours;
        if (over_tcp(attempt))
            return true;
        attempt->dialed = -1;
        return false;
    }
    if (attempt->touched)
        discard(GET(attempt->call->program, touched), attempt->cookie);
    count(THROUGH_GATE);
    if (attempt->nonblocking || is_connected(ours)) {
        answer_connected(attempt, ours);
    } else { /* the server has already reset the connection, and the first read reports that */
        flow_record(attempt, 0);
        call_answer(attempt->call, 0);
    }
    return true;
}

/* Choosing among them */

/* Return whether the listener has set SO_RCVBUF, which complicates a TCP handshake
 * (trap/listeners/listener_options.py). */
static bool has_window(const struct attempt *attempt)
{
    if (attempt->listener)
        return contains(GET(attempt->listener, options), SUPPORT(RECEIVE_BUFFER));
    return published_options(as_unsigned(GET(attempt->row, cookie)), attempt->table_version).window;
}

/* Return whether the listener has set TCP_DEFER_ACCEPT, and trap/listeners/deferred.py takes the connection. */
static bool is_deferred(const struct attempt *attempt)
{
    uint64_t cookie = as_unsigned(GET(attempt->row, cookie));
    if (attempt->listener ? !IS(attempt->listener, defer_seconds)
                          : !published_options(cookie, attempt->table_version).defer)
        return false;
    if (keeps_deferring(cookie) || is_true(METHOD(GET(core.worker, deferred), takes, attempt->row)))
        return true;
    note_declined_deferral(cookie);
    return false;
}

bool connect_local(struct attempt *attempt)
{
    Object listener = attempt->listener = lookup(core.listeners_by_cookie, GET(attempt->row, cookie));
    /* These options complicate a TCP handshake, and any connection may fall back to TCP. */
    if (attempt->touched && has_set_any(attempt, SUPPORT(SPECIAL_OPTIONS)))
        return false;
    if (is_to_itself(attempt) && !has_plain_own_port(attempt))
        return false;
    struct gate_link link;
    if (gate_is_wanted(attempt) && gate_find(attempt->row, &link)) {
        attempt_describe(attempt);
        enum registered found = epoll_find(attempt, false);
        if (found == UNKNOWN)
            return false;
        if (found == MOVABLE && through_gate(attempt, &link)) {
            attempt_count_turn(attempt);
            return true;
        }
    }
    enum registered registered = IMMOVABLE;
    if (unix_is_wanted(attempt)) {
        attempt_describe(attempt);
        bool resets = attempt->carried.linger.l_onoff && !attempt->carried.linger.l_linger;
        if (!resets && (registered = epoll_find(attempt, false)) == UNKNOWN)
            return false;
    }
    /* For another worker's listener the check is a system call, which a Unix pair does not need. */
    if ((listener || registered == IMMOVABLE) && has_window(attempt))
        return false;
    attempt_set_addresses(attempt, UNIX);
    /* Python creates the further acceptors. Find that out before a carrier takes a place in the queue. */
    Object program = attempt->call->program;
    if (GET_INT(program, acceptor_index) && !contains(GET(program, acceptors), item(choose_acceptor(attempt), 0)))
        return false;
    attempt->is_deferred = registered == IMMOVABLE && is_deferred(attempt);
    attempt->waiter = listener && !attempt->is_deferred ? waiter_first(listener) : NULL;
    if (!attempt->is_deferred && !attempt->waiter && (attempt->carrier = carrier_open(attempt->row)) < 0)
        return false;
    if (registered == IMMOVABLE || !over_unix(attempt)) {
        if (registered == MOVABLE && has_window(attempt))
            return false; /* the caller has kept its socket, so Python can start over */
        if (!over_tcp(attempt))
            return false;
    }
    attempt_count_turn(attempt);
    return true;
}
