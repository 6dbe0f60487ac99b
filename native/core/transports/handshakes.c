/* Tracks connects to other hosts and to outside addresses whose TCP handshake is in progress. The state belongs to
 * trap/other_hosts/handshakes.py, which handles every outcome except plain success.
 */
#include "transports.h"

#include <sys/stat.h>

enum { MAX_EVENTS = 64 };

static Object handshakes_by_cookie(void) { return FINAL(GET(core.handshakes, by_cookie)); }

Object peer_of(Object row) { return lookup(FINAL(GET(core.hosts, _peers)), item(GET(row, real), 0)); }

/* Return whether no host is suspected, so that a success would not change Python's view of the hosts. */
bool hosts_are_healthy(Object row)
{
    Object peer = peer_of(row);
    return peer && !length(FINAL(GET(core.hosts, _silent))) && !IS(peer, _lost) && !IS(peer, unanswered);
}

/* Call connect() again, so that the kernel marks the socket as connected. Nothing can listen at the zero address. */
static int confirm_connect(int sock, int family)
{
    union address zero_address = {.v6.sin6_family = (sa_family_t)family};
    return connect(sock, &zero_address.any, sizeof zero_address.v6) ? errno : 0;
}

/* Answer a connect() whose socket has just been connected. */
void answer_connected(const struct attempt *attempt, int ours)
{
    int error = attempt->nonblocking ? EINPROGRESS : confirm_connect(ours, attempt->family);
    flow_record(attempt, error);
    call_answer(attempt->call, error);
}

/* Watch the handshake: for failure only, unless a call is blocked on it. Return NULL if the kernel refuses the watch.
 */
static Object watch_handshake(const struct attempt *attempt, Object end, int ours)
{
    const struct call *call = attempt->call;
    Object cookie = GET(end, cookie), process = caller_process(call);
    struct epoll_event event = {EPOLLONESHOT | (attempt->nonblocking ? 0 : EPOLLOUT), {.u64 = as_unsigned(cookie)}};
    struct stat status;
    if (fstat(ours, &status) || epoll_ctl(core.handshakes_epoll, EPOLL_CTL_ADD, ours, &event))
        return NULL;
    Object handshake = instance_of(SUPPORT(Handshake));
    SET(handshake, owner, core.handshakes);
    SET(handshake, program, call->program);
    SET(handshake, call, call_object(call));
    SET(handshake, process, process);
    SET(handshake, reach, attempt->reach);
    SET(handshake, rows, attempt->rows);
    SET(handshake, translation, attempt->translation);
    SET(handshake, end, end);
    SET(handshake, inode, unsigned_integer(status.st_ino));
    SET(handshake, timestamp, unsigned_integer(attempt->started_at));
    SET(handshake, started, keep(PyFloat_FromDouble(now())));
    SET(handshake, waiter, Py_None);
    SET(handshake, fd, integer(-1));
    store(handshakes_by_cookie(), cookie, handshake);
    if (!IS(core.handshakes, checking))
        UPKEEP(core.handshakes, check_soon);
    return handshake;
}

/* Answer or park a connect() whose SYN has been sent. Return false to leave that to Python. */
bool handshake_begin(const struct attempt *attempt, Object end, int ours)
{
    if (!hosts_are_healthy(attempt->row))
        return false;
    if (attempt->nonblocking) {
        /* With one instance there is no failover, so Python only samples a connect from time to time. */
        if (attempt_can_fail_over(attempt) ? !watch_handshake(attempt, end, ours)
                                           : now() >= as_float(GET(peer_of(attempt->row), _next_check_at)))
            return false;
        answer_connected(attempt, ours);
        return true;
    }
    return handshake_park(attempt, end, ours);
}

/* Park a blocking connect() until its handshake ends, and take over `ours`. Return false to leave that to Python. */
bool handshake_park(const struct attempt *attempt, Object end, int ours)
{
    struct timeval timeout = attempt->carried.send_timeout;
    Object handshake =
        timeout.tv_sec || timeout.tv_usec || !can_park(attempt->call) ? NULL : watch_handshake(attempt, end, ours);
    if (!handshake)
        return false;
    SET(handshake, waiter, call_park(attempt->call, TUPLE(handshake)));
    SET(handshake, fd, integer(disown(ours)));
    return true;
}

static bool has_succeeded(Object handshake, int sock)
{
    Object rows = GET(handshake, rows);
    return is_connected(sock) && (!length(rows) || hosts_are_healthy(item(rows, 0)));
}

/* Finish a handshake when the program asks for its result. Return true if the kernel's answer is final: no failover is
 * due.
 */
bool handshake_settle(Object cookie, int sock)
{
    Object handshake = lookup(handshakes_by_cookie(), cookie);
    if (!handshake)
        return !contains(FINAL(GET(GET(core.worker, remote_connects), _by_cookie)), cookie);
    if (GET(handshake, waiter) != Py_None || !has_succeeded(handshake, sock))
        return false;
    delete(handshakes_by_cookie(), cookie);
    return true;
}

/* Handle a repeated connect(), which some programs use to ask for the result. */
bool handshake_connect_again(const struct attempt *attempt, Object end)
{
    if (IS(end, closed) || IS(end, in_progress) || contains(FINAL(GET(core.worker, background)), attempt->cookie) ||
        !is_connected(attempt->sock) || !handshake_settle(attempt->cookie, attempt->sock))
        return false;
    int error = confirm_connect(attempt->sock, (int)GET_INT(end, family));
    if (error == EISCONN)
        return false; /* this may be the restart of the first call (trap/calls/restarts.py) */
    call_answer(attempt->call, error);
    return true;
}

/* Answer the blocked connect() of a completed handshake, or pass the handshake to Python. */
static void finish(void *argument)
{
    Object cookie = unsigned_integer(*(uint64_t *)argument), handshake = lookup(handshakes_by_cookie(), cookie);
    if (!handshake)
        return;
    Object waiter = GET(handshake, waiter), end = GET(handshake, end), rows = GET(handshake, rows);
    struct call call = call_from(GET(handshake, program), GET(handshake, call));
    int ours = (int)GET_INT(handshake, fd);
    if (waiter == Py_None || !has_succeeded(handshake, ours) || !call_is_pending(&call)) {
        METHOD(core.handshakes, escalate, cookie);
        return;
    }
    delete(handshakes_by_cookie(), cookie);
    epoll_ctl(core.handshakes_epoll, EPOLL_CTL_DEL, own(ours), NULL);
    struct attempt attempt = {
        .call = &call,
        .family = (int)GET_INT(end, family),
        .reach = GET(handshake, reach),
        .row = length(rows) ? item(rows, 0) : Py_None,
        .started_at = as_unsigned(GET(handshake, timestamp)),
        .addresses.kind = (uint8_t)GET_INT(end, kind),
    };
    call_unpark(waiter);
    answer_connected(&attempt, ours);
    waiter_answered(waiter);
}

/* Handle the events of the handshakes' epoll. */
void handshakes_serve(void)
{
    struct epoll_event ready[MAX_EVENTS];
    int count = epoll_wait(core.handshakes_epoll, ready, MAX_EVENTS, 0);
    for (int at = 0; at < count; at++)
        guarded(finish, &(uint64_t){ready[at].data.u64});
}
