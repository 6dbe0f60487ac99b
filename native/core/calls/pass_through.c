/* Lets calls on UDP, netlink and Unix sockets of the program's own namespace continue, as trap/calls/ would. The Unix
 * sockets that replace TCP sockets belong to the switch's namespace. Plain options of a connection to the outside
 * continue too.
 *
 * No verdict here depends on the caller's memory. A program that swaps the descriptor meanwhile gains nothing, because
 * Python lets the same calls continue (docs/security.md).
 */
#include "calls.h"

enum { UDP = 1, NETLINK = 2, LOCAL = 4 };
enum { FIRST_NETFILTER_OPTION = 64 };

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

/* Return whether an option affects only its socket. Those from 64 on include the firewall's (trap/calls/options.py). */
static bool is_plain_option(int level, int name)
{
    if (level == SOL_SOCKET)
        return name == SO_RCVBUF || name == SO_SNDBUF;
    return (level == IPPROTO_IP || level == IPPROTO_IPV6) && name < FIRST_NETFILTER_OPTION;
}

/* Let getsockopt() and setsockopt() of such an option continue on a connection to the outside. */
bool pass_outside_option(struct call *call)
{
    int number = call->raw.data.nr;
    if ((number != SYS_getsockopt && number != SYS_setsockopt) ||
        !is_plain_option(INT_ARGUMENT(call, 1), INT_ARGUMENT(call, 2)))
        return false;
    int sock = caller_copy(call, INT_ARGUMENT(call, 0));
    Object cookie = cookie_of(sock), end = lookup(core.ends_by_cookie, cookie);
    if (!end || GET_INT(end, kind) != EGRESS || contains(FINAL(GET(core.worker, background)), cookie))
        return false;
    call_continue(call);
    return true;
}
