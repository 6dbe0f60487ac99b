/* Lets calls on UDP, netlink and Unix sockets of the program's own namespace continue, as trap/calls/ would. The Unix
 * sockets that replace TCP sockets belong to the switch's namespace.
 *
 * No verdict here depends on the caller's memory. A program that swaps the descriptor meanwhile gains nothing, because
 * Python lets the same calls continue (docs/security.md).
 */
#include "core.h"

enum { UDP = 1, NETLINK = 2, LOCAL = 4 };

/* Return the kinds of socket for which this call needs no handling. The relay must be notified of a UDP bind(). */
static int passing_kinds(int number)
{
    switch (number) {
    case SYS_bind:
        return NETLINK | LOCAL;
    case SYS_accept:
    case SYS_accept4:
        return LOCAL;
    case SYS_connect:
        return UDP;
    case SYS_getsockname:
    case SYS_getpeername:
    case SYS_getsockopt:
    case SYS_setsockopt:
        return UDP | NETLINK | LOCAL;
    default:
        return 0;
    }
}

static int kind_of(int sock)
{
    int family = int_option(sock, SOL_SOCKET, SO_DOMAIN);
    if (family == AF_INET || family == AF_INET6)
        return int_option(sock, SOL_SOCKET, SO_PROTOCOL) == IPPROTO_UDP ? UDP : 0;
    return family == AF_NETLINK ? NETLINK : family == AF_UNIX ? LOCAL : 0;
}

/* Let the call continue if it needs no handling. `sock` is our copy of its socket. */
bool pass_socket(const struct call *call, int sock)
{
    if (!(kind_of(sock) & passing_kinds(call->raw.data.nr)) || !is_own_socket(call->program, sock))
        return false;
    call_continue(call);
    return true;
}

bool pass_through(struct call *call)
{
    return passing_kinds(call->raw.data.nr) && pass_socket(call, caller_copy(call, INT_ARGUMENT(call, 0)));
}
