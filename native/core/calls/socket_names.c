/* Handles getsockname(2) and getpeername(2) on connections and listeners, as trap/calls/names.py does. */
#include "calls.h"

enum { BOUND = 4 }; /* a bit of SocketRecord.binding */

/* Do what caller_copy_socket() does. If the descriptor is not open, answer with EBADF and return -1.
 * Programs such as uWSGI search for their sockets by trying every number up to the limit of open files.
 */
static int copy_or_answer(const struct call *call, Object *cookie)
{
    int copy = caller_copy_socket_if_open(call, cookie);
    if (copy < 0)
        call_answer(call, EBADF);
    return copy;
}

static bool answer_with_name(const struct call *call, int sock, Object record, Object name)
{
    struct name answer = name_from(item(name, 0), item(name, 1));
    uint32_t scope = name_scope(call->program, sock, answer);
    int error = caller_write_name(call, (int)GET_INT(record, family), answer, scope);
    if (is_cancelled(error))
        call_interrupted(call, ENOENT);
    else
        call_answer(call, error);
    return true;
}

/* Return the name to report for a bound TCP socket, as HostnamePorts.shown() does. */
static Object bound_name(const struct call *call, Object name)
{
    Object ports = GET(call->program, hostname_ports), addresses = GET(ports, addresses);
    if (!length(addresses) || !no_exception(PyObject_RichCompareBool(item(name, 0), GET(ports, vip), Py_EQ)))
        return name;
    Object port = item(name, 1), address = lookup(addresses, TUPLE(integer(IPPROTO_TCP), port));
    return address ? TUPLE(address, port) : name;
}

bool handle_getsockname(struct call *call)
{
    Object cookie;
    int sock = copy_or_answer(call, &cookie);
    if (sock < 0)
        return true;
    Object end = lookup(core.ends_by_cookie, cookie);
    if (end) {
        bool is_bound = IS(end, server) || GET_INT(end, binding) & BOUND;
        return answer_with_name(call, sock, end, is_bound ? bound_name(call, GET(end, local)) : GET(end, local));
    }
    Object listener = lookup(core.listeners_by_cookie, cookie);
    if (!listener && !(listener = lookup(GET(core.listeners, _guests), cookie)))
        return pass_socket(call, sock);
    /* The scope of a link-local address comes from the listener's native socket, which Python consults. */
    Object name = bound_name(call, GET(listener, name));
    return !is_link_local(name_from(item(name, 0), item(name, 1))) && answer_with_name(call, sock, listener, name);
}

bool handle_getpeername(struct call *call)
{
    Object cookie;
    int sock = copy_or_answer(call, &cookie);
    if (sock < 0)
        return true;
    Object end = lookup(core.ends_by_cookie, cookie);
    if (!end)
        return pass_socket(call, sock);
    if (IS(end, closed) || IS(end, substitute_port) || contains(FINAL(GET(core.worker, connecting)), cookie))
        return false;
    union address real;
    if (GET_INT(end, kind) == UNIX ? poll_readable(sock, 0) & POLLERR
                                   : getpeername(sock, &real.any, &(socklen_t){sizeof real}))
        return false;
    return answer_with_name(call, sock, end, GET(end, peer));
}
