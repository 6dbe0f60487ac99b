/* Handles the socket options that programs use on every connection: SO_ERROR, and those at level IPPROTO_TCP.
 * trap/calls/options.py handles the rest.
 */
#include "calls.h"

static Object key_of(const struct call *call) { return TUPLE(integer(IPPROTO_TCP), integer(INT_ARGUMENT(call, 2))); }

static bool leave_to_kernel(const struct call *call)
{
    call_continue(call);
    return true;
}

/* Return the option's value after this call, or NULL unless a real TCP socket has accepted the same value before. */
static Object value_after(const struct call *call, Object end)
{
    int value, name = INT_ARGUMENT(call, 2);
    if (INT_ARGUMENT(call, 4) != sizeof value || !caller_read(call, ARGUMENT(call, 3), &value, sizeof value))
        return NULL;
    if (name == TCP_NODELAY)
        return bytes_of(&(int){value != 0}, sizeof value);
    return lookup(FINAL(GET(GET(core.worker, option_oracle), _answers)),
                  TUPLE(GET(end, family), Py_False, integer(IPPROTO_TCP), integer(name), bytes_of(&value, sizeof value),
                        GET(call->program, acting_uid)));
}

/* Return whether the call's socket is a real TCP connection that will not be replaced. */
static bool is_final_tcp(const struct call *call)
{
    Object cookie;
    caller_copy_socket(call, &cookie);
    Object end = lookup(core.ends_by_cookie, cookie);
    return end && GET_INT(end, kind) != UNIX && !contains(FINAL(GET(core.worker, background)), cookie);
}

/* Return whether a TCP option asks for signed segments, which trap/calls/restricting_options.py refuses. */
static bool is_signature(int name)
{
    enum { MD5SIG = 14, MD5SIG_EXT = 32, AO_ADD_KEY = 38, AO_INFO = 40 };
    return name == MD5SIG || name == MD5SIG_EXT || name == AO_ADD_KEY || name == AO_INFO;
}

bool handle_setsockopt(struct call *call)
{
    int name = INT_ARGUMENT(call, 2);
    if (INT_ARGUMENT(call, 1) == SOL_SOCKET && (name == SO_LINGER || name == SO_OOBINLINE)) /* as proxies set them */
        return is_final_tcp(call) && leave_to_kernel(call);
    if (INT_ARGUMENT(call, 1) != IPPROTO_TCP || name == TCP_INFO || name == TCP_FASTOPEN_CONNECT || is_signature(name))
        return false;
    Object cookie;
    int sock = caller_copy_socket(call, &cookie);
    Object end = lookup(core.ends_by_cookie, cookie);
    if (end && contains(FINAL(GET(core.worker, background)), cookie))
        return false;
    if (!end) {
        if (!is_own_socket(call->program, sock) || tcp_state(sock) != TCP_CLOSE)
            return false;
        touched_add(call->program, cookie, name);
    }
    if (!end || GET_INT(end, kind) != UNIX)
        return leave_to_kernel(call);
    Object value = value_after(call, end);
    if (!value)
        return false;
    end_set_option(end, key_of(call), value);
    call_answer(call, 0);
    return true;
}

/* Handle SO_ERROR. The kernel's value is correct unless the connect() is parked, failing over or in the background. */
static bool handle_error(const struct call *call)
{
    if (contains(GET(GET(call->program, interruptions), errors), caller_thread(call)))
        return false;
    Object observed = GET(GET(call->program, failover_clients), observed);
    if (length(observed) && contains(observed, caller_process(call)))
        return false;
    Object parked = FINAL(GET(GET(core.worker, table_waiters), destinations)),
           remote = FINAL(GET(GET(core.worker, remote_connects), _by_cookie)),
           background = FINAL(GET(core.worker, background));
    if (!length(parked) && !length(remote) && !length(background) && !length(FINAL(GET(core.handshakes, by_cookie))))
        return leave_to_kernel(call);
    Object cookie;
    int sock = caller_copy_socket(call, &cookie);
    if (contains(parked, cookie))
        return false;
    if (contains(background, cookie))
        return placeholder_hand_over(call, sock, cookie);
    return handshake_settle(cookie, sock) && leave_to_kernel(call);
}

bool handle_getsockopt(struct call *call)
{
    if (INT_ARGUMENT(call, 1) == SOL_SOCKET && INT_ARGUMENT(call, 2) == SO_ERROR)
        return handle_error(call);
    if (INT_ARGUMENT(call, 1) != IPPROTO_TCP)
        return false;
    Object cookie;
    caller_copy_socket(call, &cookie);
    Object end = lookup(core.ends_by_cookie, cookie);
    if (!end)
        return false;
    if (GET_INT(end, kind) != UNIX)
        return leave_to_kernel(call);
    Object value = lookup(GET(end, options), key_of(call));
    if (!value)
        return false;
    size_t size;
    const char *data = as_bytes(value, &size);
    int error = caller_write_value(call, data, size);
    if (is_cancelled(error))
        call_interrupted(call, ENOENT);
    else
        call_answer(call, error);
    return true;
}
