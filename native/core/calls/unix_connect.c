/* Handles connect(2) of a program's own Unix socket, as trap/calls/connect.py does.
 *
 * The kernel reads the path again when the call continues. So hiding a resolver's socket steers the C library, and is
 * no barrier against a program that changes its memory meanwhile (docs/reference/security.md).
 */
#include "calls.h"

#include <sys/un.h>

bool connect_unix_socket(const struct call *call, const union address *address, size_t size)
{
    int sock = caller_copy(call, INT_ARGUMENT(call, 0));
    if (int_option(sock, SOL_SOCKET, SO_DOMAIN) != AF_UNIX || !is_own_socket(call->program, sock))
        return false;
    if (IS(call->program, signal_tracer) && !(checked(fcntl(sock, F_GETFL)) & O_NONBLOCK))
        return false; /* the call may wait, so Python records that it has reached the kernel */
    size_t start = offsetof(struct sockaddr_un, sun_path);
    const char *path = (const char *)address + start;
    Object options = GET(call->program, options);
    bool enforces_allow_list = IS(options, egress_allow) && !IS(options, egress_audit);
    if (is_true(CACHED(is_hidden_socket, bytes_of(path, strnlen(path, size - start)), boolean(enforces_allow_list))))
        call_answer(call, ENOENT);
    else
        call_continue(call);
    return true;
}
