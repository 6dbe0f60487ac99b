/* Connects to a service on this host, by a Unix pair or by TCP inside the client's namespace. It mirrors unix.py and
 * tcp.py in trap/transports/.
 */
#include "core.h"

#ifndef SO_PASSRIGHTS
#define SO_PASSRIGHTS 83
#endif

enum { LOOPBACK_MS = 50 };

static bool has_set_any(const struct attempt *attempt, Object options)
{
    return !is_true(C_METHOD(options, isdisjoint, attempt->touched));
}

static void deliver(const struct attempt *attempt, int theirs, const struct note *note)
{
    if (attempt->waiter)
        give_to_waiter(attempt->listener, attempt->waiter, theirs, note);
    else
        carrier_send(attempt->carrier, theirs, note); /* on failure the caller sees the connection close immediately */
    close_now(theirs);
}

static void fail(const struct attempt *attempt, int error)
{
    flow_record(attempt, error);
    call_answer(attempt->call, error);
}

/* TCP */

/* Accept the peer of a socket that has just connected to the acceptor. Return -1 if it does not arrive. */
static int accept_from(int acceptor, int client)
{
    union address own_name, peer;
    checked(getsockname(client, &own_name.any, &(socklen_t){sizeof own_name}));
    do {
        int theirs = accept4(acceptor, &peer.any, &(socklen_t){sizeof peer}, SOCK_CLOEXEC);
        if (theirs < 0 && (errno == EAGAIN || errno == ECONNABORTED))
            continue;
        checked(theirs);
        if (peer.v4.sin_port == own_name.v4.sin_port)
            return own(theirs);
        close(theirs);
    } while (poll_readable(acceptor, LOOPBACK_MS) == POLLIN);
    return -1;
}

static void over_tcp(struct attempt *attempt)
{
    const struct call *call = attempt->call;
    attempt->note.kind = TCP;
    Object v4 = boolean(is_v4(attempt->note.server));
    Object acceptor_choice = CACHED(acceptor_for, integer(attempt->family), v4, GET(attempt->row, dual));
    Object found = lookup(GET(call->program, acceptors), item(acceptor_choice, 0));
    if (!found) {
        fail(attempt, EADDRNOTAVAIL);
        return;
    }
    int acceptor = (int)as_int(C_METHOD(found, fileno)), stray;
    while (poll_readable(acceptor, 0) && (stray = accept4(acceptor, NULL, NULL, SOCK_CLOEXEC)) >= 0)
        close(stray); /* this connection was not made by the worker */
    union address inside;
    socklen_t size = (socklen_t)copy_bytes(&inside, sizeof inside, item(acceptor_choice, 1));
    int error = connect(attempt->sock, &inside.any, size) ? errno : 0;
    if (error && error != EINPROGRESS) {
        fail(attempt, error);
        return;
    }
    int theirs = accept_from(acceptor, attempt->sock);
    if (theirs < 0) {
        fail(attempt, ECONNREFUSED);
        return;
    }
    Object end = end_add(call->program, attempt->cookie, attempt->family, false, &attempt->note, NULL);
    deliver(attempt, theirs, &attempt->note);
    close_now(attempt->sock);
    count(OVER_TCP);
    flow_record(attempt, 0);
    if (!call_answer(call, error) && !error)
        SET(end, in_progress, Py_True); /* the call was interrupted; its restart returns 0 */
}

/* The Unix pair */

static bool unix_is_wanted(const struct attempt *attempt)
{
    const struct call *call = attempt->call;
    if (attempt->touched && has_set_any(attempt, SUPPORT(TCP_ONLY)))
        return false;
    Object service_transport = GET(attempt->row, transport),
           call_site = unsigned_integer(call->raw.data.instruction_pointer);
    bool is_safe = core.buffers_suffice && !is_true(CACHED(dies_of_sigpipe, caller_thread(call), call_site));
    return is_true(
        CACHED(unix_is_wanted, GET(GET(call->program, options), transport), service_transport, boolean(is_safe)));
}

/* Replace the caller's socket with our end of the pair. Return false if the caller keeps its own. */
static bool swap(struct attempt *attempt, int ours)
{
    const struct call *call = attempt->call;
    /* Update the epoll first, so that it has one of the two sockets even if the worker dies here. */
    epoll_change(attempt, EPOLL_CTL_ADD, ours);
    errno = call_replace(call, ours, attempt->number, attempt->cloexec);
    if (is_cancelled(errno))
        return false;
    checked(-errno);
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
    struct note note = attempt->note;
    if (!attempt->waiter) { /* handoff.reset_unless_accepted */
        checked(send(ours, "", 1, MSG_NOSIGNAL));
        note.word = htobe64(1);
    }
    attempt_copy_options(attempt, ours);
    Object cookie = cookie_of(ours), options = NULL;
    if (attempt->touched)
        options = PYTHON(unix_options, call->program, attempt->cookie, integer(attempt->sock), integer(ours));
    Object end = end_add(call->program, cookie, attempt->family, false, &note, options);
    bool swapped = swap(attempt, ours);
    close_now(ours); /* if the program did not get it, this removes it from the epolls */
    if (!swapped) {
        METHOD(core.ends, forget, cookie);
        return false;
    }
    deliver(attempt, theirs, &note);
    end_connected(end);
    count(OVER_UNIX);
    flow_record(attempt, 0);
    if (attempt->nonblocking)
        call_answer(call, EINPROGRESS);
    else if (call_answer(call, 0))
        SET(end, in_progress, Py_False);
    return true;
}

/* Return whether another worker's listener has set SO_RCVBUF (trap/listener_options.py). */
static bool has_window(Object row)
{
    char path[48], first;
    snprintf(path, sizeof path, "state/window-%llu", (unsigned long long)as_unsigned(GET(row, cookie)));
    return readlink(path, &first, 1) > 0;
}

bool connect_local(struct attempt *attempt)
{
    Object listener = attempt->listener = lookup(core.listeners_by_cookie, GET(attempt->row, cookie));
    /* These options complicate a TCP handshake, and any connection may fall back to TCP. */
    if (listener ? contains(GET(listener, options), SUPPORT(RECEIVE_BUFFER)) : has_window(attempt->row))
        return false;
    if (attempt->touched && has_set_any(attempt, SUPPORT(DELAYING)))
        return false;
    enum registered registered = IMMOVABLE;
    if (unix_is_wanted(attempt)) {
        attempt_describe(attempt);
        bool resets = attempt->carried.linger.l_onoff && !attempt->carried.linger.l_linger;
        if (!resets && (registered = epoll_find(attempt)) == UNKNOWN)
            return false;
    }
    attempt->waiter = listener ? waiter_first(listener) : NULL;
    if (!attempt->waiter && (attempt->carrier = carrier_open(attempt->row)) < 0)
        return false;
    attempt_count_turn(attempt);
    attempt_set_addresses(attempt, UNIX);
    if (registered == IMMOVABLE || !over_unix(attempt))
        over_tcp(attempt);
    return true;
}
