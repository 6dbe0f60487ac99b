/* Delivers the server's end of a connection to an accept() call, whether that is running or parked. */
#include "transports.h"

/* Python copies the options of a listener that has more than this many. */
enum { MAX_INHERITED = 16 };
enum { MAX_UNTRAPPED_SIZE = 64 }; /* bytes, for all of those options together */

int accept_flags(const struct call *call) { return call->raw.data.nr == SYS_accept4 ? INT_ARGUMENT(call, 3) : 0; }

/* Return whether the listener has set TCP_DEFER_ACCEPT, and nothing has arrived at the server's socket `end`. */
bool lacks_awaited_data(Object listener, int end) { return IS(listener, defer_seconds) && !poll_readable(end, 0); }

/* Have Python note the options that the program has changed without a trap. `sock` is a copy of the listener. */
void notice_untrapped(Object listener, int sock)
{
    if (!are_options_due(as_unsigned(GET(listener, cookie))))
        return;
    Object sizes = SUPPORT(UNTRAPPED_SIZES);
    char values[MAX_UNTRAPPED_SIZE];
    size_t size = 0, known_size;
    for (Py_ssize_t at = 0; at < length(sizes); at++) {
        socklen_t room = (socklen_t)(sizeof values - size);
        checked(getsockopt(sock, SOL_SOCKET, (int)as_int(item(item(sizes, at), 0)), values + size, &room));
        size += room;
    }
    const char *known = as_bytes(GET(listener, untrapped), &known_size);
    if (size != known_size || memcmp(values, known, size))
        PYTHON(notice_untrapped, listener, integer(sock));
}

/* Copy a listener's options to an accepted socket. Return the emulated options to store with it, or NULL. */
static Object inherit(Object listener, int end, enum kind kind)
{
    Object inherited = GET(listener, inherited), options = GET(listener, options);
    if (length(inherited) > MAX_INHERITED || (kind != UNIX && length(options) > MAX_INHERITED))
        return PYTHON(inherit, listener, integer(end), integer(kind));
    if (kind == TCP || kind == INGRESS)
        reset_at_close(end, false);
    for (Py_ssize_t at = 0; at < length(inherited); at++) {
        Object option = item(inherited, at);
        size_t size;
        const char *value = as_bytes(item(option, 2), &size);
        checked(setsockopt(end, (int)as_int(item(option, 0)), (int)as_int(item(option, 1)), value, (socklen_t)size));
    }
    if (!length(options))
        return NULL;
    Object passed = keep(PyDict_New()), option, value;
    for (Py_ssize_t at = 0; PyDict_Next(options, &at, &option, &value);) {
        if (no_exception(PySet_Contains(SUPPORT(NOT_PASSED), option)))
            continue;
        store(passed, option, value);
        size_t size;
        const char *data = as_bytes(value, &size);
        if (kind != UNIX)
            option_apply(end, option, data, (socklen_t)size);
    }
    if (!length(passed))
        return NULL;
    if (kind != UNIX)
        set_int_option(end, SOL_SOCKET, SO_PRIORITY, 0); /* IP_TOS sets it, but not by inheritance */
    return passed;
}

/* Watch an accepted TCP socket, as AcceptedSockets.add() does. Python creates the program's epoll on first use. */
static void track(Object program, int end, Object cookie)
{
    int epoll = (int)GET_INT(program, accepted);
    if (epoll < 0)
        METHOD(GET(core.worker, accepted), add, program, integer(end), cookie);
    else
        epoll_ctl(epoll, EPOLL_CTL_ADD, end, &(struct epoll_event){EPOLLONESHOT, {.u64 = as_unsigned(cookie)}});
}

/* Register an accepted end as PeerPorts.assign() does, and return the name under which the server sees its client. */
static struct name assign_peer(Object record, struct name client)
{
    Object by_names = FINAL(GET(core.ends, by_names));
    Object names = TUPLE(GET(record, program), GET(record, local), GET(record, peer));
    Object earlier = lookup(by_names, names);
    if (!earlier || !lookup(core.ends_by_cookie, earlier)) {
        store(by_names, names, GET(record, cookie));
        return client;
    }
    METHOD(GET(core.worker, peer_ports), assign, record);
    if (IS(record, substitute_port))
        client.port = htons((uint16_t)GET_INT(record, substitute_port));
    return client;
}

/* Answer accept() with the socket `end`. `waiter` is set if the call was parked. Return false if the connection still
 * has to be accepted.
 */
bool answer_accept(const struct call *call, Object waiter, Object listener, int end,
                   const struct connection_addresses *addresses)
{
    int flags = accept_flags(call), family = (int)GET_INT(listener, family);
    Object cookie = cookie_of(end);
    uint32_t scope = name_scope(call->program, end, addresses->client);
    Object record = end_add(call->program, cookie, family, true, addresses, inherit(listener, end, addresses->kind));
    if (addresses->kind == TCP) {
        if (!no_exception(PySequence_Contains(GET(listener, inherited), SUPPORT(REUSES_ADDRESS))))
            end_allow_rebinding(record, end);
        track(call->program, end, cookie);
    }
    struct name client = assign_peer(record, addresses->client);
    if (waiter)
        waiter_leave(listener, waiter);
    int error = ARGUMENT(call, 1) ? caller_write_name(call, family, client, scope) : 0;
    bool dropped = error && !is_cancelled(error); /* the kernel drops the connection too */
    if (!error) {
        if (flags & SOCK_NONBLOCK)
            fcntl(end, F_SETFL, O_NONBLOCK);
        error = call_answer_with_socket(call, listener, end, cookie, flags & SOCK_CLOEXEC);
    }
    if (is_cancelled(error))
        call_interrupted(call, ENOENT);
    else if (error)
        call_answer(call, dropped ? error : EMFILE);
    if (waiter)
        waiter_answered(waiter);
    if (error) {
        fcntl(end, F_SETFL, 0);
        METHOD(core.ends, forget, cookie);
    } else {
        count(ACCEPTED);
        SET(listener, accepts, integer(GET_INT(listener, accepts) + 1));
    }
    return !error || dropped;
}

/* Answer the call that waiter_first() returned. If it was cancelled since, the socket goes to the next call or into the
 * queue.
 */
void give_to_waiter(Object listener, Object waiter, int end, const struct connection_addresses *addresses)
{
    struct call call = call_from(GET(waiter, program), GET(waiter, call));
    if (IS(listener, is_kept_open))
        notice_untrapped(listener, (int)GET_INT(listener, number));
    bool ours = (Object)Py_TYPE(GET(call.program, generator)) == SUPPORT(SeccompGenerator);
    if (!ours || IS(call.program, strays) || IS(waiter, done) || GET(waiter, _timer) != Py_None ||
        !answer_accept(&call, waiter, listener, end, addresses))
        PYTHON(deliver_established, core.worker, listener, integer(end), addresses_object(addresses));
}
