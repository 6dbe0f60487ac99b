/* Handles connect(2) of a new, unbound TCP socket that is allowed. trap/calls/connect.py handles the rest.
 */
#include "calls.h"

#include <sys/resource.h>

enum { DNS_PORT = 53 };

/* Read the destination. It is read only once, so the caller cannot change it after the decision. */
static bool read_address(const struct call *call, union address *address, size_t size)
{
    return size >= sizeof(sa_family_t) && size <= sizeof *address &&
           caller_read(call, ARGUMENT(call, 1), address, size);
}

static bool is_ip_address(const union address *address, size_t size)
{
    sa_family_t family = address->any.sa_family;
    return (family == AF_INET && size >= sizeof address->v4) || (family == AF_INET6 && size >= sizeof address->v6);
}

/* Return whether the caller's TCP socket is unbound, of its own namespace, and has not tried to connect before. */
static bool is_new_socket(const struct attempt *attempt)
{
    union address own;
    int sock = attempt->sock;
    if (!is_own_socket(attempt->call->program, sock))
        return false;
    checked(getsockname(sock, &own.any, &(socklen_t){sizeof own}));
    if (own.any.sa_family != attempt->family || own.v4.sin_port)
        return false;
    if (attempt->family == AF_INET6 && is_v4(attempt->addresses.server) && int_option(sock, IPPROTO_IPV6, IPV6_V6ONLY))
        return false;
    return !contains(GET(attempt->call->program, refused), attempt->cookie) &&
           !contains(FINAL(GET(GET(core.worker, table_waiters), destinations)), attempt->cookie);
}

static bool is_current(Object cached)
{
    Object reading = C_CALL(FINAL(GET(GET(GET(core.worker, table), _env), begin))), version = C_METHOD(reading, id);
    C_METHOD(reading, abort);
    return as_int(version) == as_int(item(cached, CachedDecision_version));
}

/* Return the routing decision, or None if another step of trap/calls/dispatch.py may apply. Python is asked only if
 * the table has changed since it cached the decision.
 */
static Object decide(struct attempt *attempt)
{
    struct name to = attempt->addresses.server;
    Object program = attempt->call->program, destination = item(name_object(to), 0), port = integer(ntohs(to.port));
    if (IS(GET(program, options), wait_for))
        destination = PYTHON(wait_target, core.worker, program, destination, port);
    Object known = FINAL(GET(GET(core.worker, decisions), _known));
    Object key = TUPLE(GET(program, number), destination, port), cached = lookup(known, key);
    if (!cached || !is_current(cached)) {
        METHOD(core.worker, decide, program, destination, port);
        cached = lookup(known, key);
    }
    if (!cached || is_true(item(cached, CachedDecision_may_meet_fault)) ||
        is_true(item(cached, CachedDecision_may_be_url)))
        return Py_None;
    attempt->table_version = as_int(item(cached, CachedDecision_version));
    return item(cached, CachedDecision_decision);
}

static bool is_a(Object object, Object type) { return (Object)Py_TYPE(object) == type; }

/* Return the decision for the first endpoint of a ClusterIP, or None if Python must translate it. */
static Object decide_endpoint(struct attempt *attempt, Object translate)
{
    Object program = attempt->call->program;
    if (!IS(GET(translate, service), endpoints) || IS(GET(program, options), wait_for))
        return Py_None;
    attempt->addresses.server = attempt_choose_endpoint(attempt, translate);
    Object decision = decide(attempt);
    bool is_skipped = is_a(decision, SUPPORT(ByEngine)) && IS(decision, no_listener); /* see cluster_ip.choices() */
    return is_skipped ? Py_None : decision;
}

/* Answer a second connect() on a Unix pair that reported EINPROGRESS. It succeeds once, as for TCP. */
static bool confirm(const struct attempt *attempt, Object end)
{
    if (GET_INT(end, kind) != UNIX || IS(end, closed) || !IS(end, in_progress) ||
        contains(FINAL(GET(core.worker, connecting)), attempt->cookie) || poll_readable(attempt->sock, 0) & POLLERR)
        return false;
    SET(end, in_progress, Py_False);
    call_answer(attempt->call, 0);
    return true;
}

/* Return whether the caller may have Landlock rules of its own, which trap/calls/landlock.py applies. */
static bool may_restrict_itself(const struct call *call)
{
    struct rlimit mark;
    if (!IS(call->program, landlock_domains))
        return false;
    return prlimit((pid_t)as_int(caller_thread(call)), RLIMIT_LOCKS, NULL, &mark) || mark.rlim_cur != RLIM_INFINITY;
}

bool handle_connect(struct call *call)
{
    union address address;
    size_t size = (size_t)INT_ARGUMENT(call, 2);
    if (!read_address(call, &address, size))
        return false;
    if (address.any.sa_family == AF_UNIX)
        return connect_unix_socket(call, &address, size);
    if (!is_ip_address(&address, size))
        return false;
    if (ntohs(address.v4.sin_port) == DNS_PORT)
        return pass_connect(call, caller_copy(call, INT_ARGUMENT(call, 0)), &address, size);
    if (may_restrict_itself(call))
        return false;
    struct attempt attempt = {
        .call = call,
        .number = INT_ARGUMENT(call, 0),
        .family = address.any.sa_family,
        .addresses.server = name_decode(&address),
        .translation = Py_None,
        .dialed = -1,
        .epoll = -1,
        .started_at = since_boot(),
    };
    if (is_link_local(attempt.addresses.server) ||
        contains(GET(GET(call->program, interruptions), connects), caller_thread(call)))
        return false;
    attempt.sock = caller_copy_socket(call, &attempt.cookie);
    Object end = lookup(core.ends_by_cookie, attempt.cookie);
    if (end) {
        long kind = GET_INT(end, kind);
        bool is_of_host = kind == REMOTE || kind == EGRESS || kind == KERNEL;
        return is_of_host ? handshake_connect_again(&attempt, end) : confirm(&attempt, end);
    }
    if (int_option(attempt.sock, SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP)
        return pass_connect(call, attempt.sock, &address, size);
    if (!is_new_socket(&attempt) || memory_is_short())
        return false;
    attempt.reach = decide(&attempt);
    attempt.touched = lookup(GET(call->program, touched), attempt.cookie);
    if (attempt.touched && !is_true(C_METHOD(SUPPORT(HOP_LIMITS), isdisjoint, attempt.touched)))
        return false; /* trap/calls/restricting_options.py decides */
    if (is_a(attempt.reach, SUPPORT(Translate))) {
        if (IS(attempt.reach, by_kube_proxy))
            return connect_outside(&attempt);
        attempt.reach = decide_endpoint(&attempt, attempt.reach);
    }
    if (is_a(attempt.reach, SUPPORT(Direct)) || is_a(attempt.reach, SUPPORT(ByEngine)))
        return connect_outside(&attempt);
    if (!is_a(attempt.reach, SUPPORT(Reach)))
        return false;
    if (!attempt.cluster_ip.port && IS(attempt.reach, is_redirected)) {
        if (IS(GET(call->program, options), wait_for)) /* the instance may still be starting */
            return false;
        attempt.cluster_ip = attempt.addresses.server;
    }
    attempt_order(&attempt);
    attempt.row = item(attempt.rows, 0);
    return IS(attempt.row, host) ? connect_remote(&attempt) : connect_local(&attempt);
}
