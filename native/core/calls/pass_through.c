/* Lets calls on UDP, netlink and Unix sockets of the program's own namespace continue, as trap/calls/ would. The Unix
 * sockets that replace TCP sockets belong to the switch's namespace. Plain options of a connection to the outside
 * continue too.
 *
 * No security verdict here depends on the caller's memory. A program that swaps the descriptor meanwhile gains nothing,
 * because Python lets the same calls continue (docs/reference/security.md).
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

/* Return whether a socket is of the program's own namespace, and of a kind for which the call needs no handling. */
static bool is_passing(const struct call *call, int sock)
{
    return kind_of(sock) & passing_kinds(call->raw.data.nr) && is_own_socket(call->program, sock);
}

/* Return whether an address is local or in the default range of virtual IPs, as the resolver's is. */
static bool is_usually_internal(const union address *to)
{
    if (to->any.sa_family == AF_INET6)
        return IN6_IS_ADDR_LOOPBACK(&to->v6.sin6_addr) || IN6_IS_ADDR_LINKLOCAL(&to->v6.sin6_addr);
    uint32_t address = ntohl(to->v4.sin_addr.s_addr);
    return address >> 24 == 127 || address >> 16 == (169 << 8 | 254) || address >> 22 == (100 << 2 | 1);
}

/* Return whether the host may have no route for a UDP connect(), which trap/calls/host_route.py then decides. */
static bool may_lack_route(const union address *to, size_t size)
{
    if ((to->any.sa_family != AF_INET && to->any.sa_family != AF_INET6) || is_usually_internal(to))
        return false;
    int probe = socket(to->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (probe < 0)
        return true;
    bool has_route = !connect(probe, &to->any, (socklen_t)size);
    close(probe);
    return !has_route;
}

/* Return whether the call may forbid fragments, which trap/calls/dont_fragment.py reports to the relay. */
static bool sets_fragment_option(const struct call *call)
{
    int level = INT_ARGUMENT(call, 1), name = INT_ARGUMENT(call, 2);
    return call->raw.data.nr == SYS_setsockopt &&
           ((level == IPPROTO_IP && name == IP_MTU_DISCOVER) ||
            (level == IPPROTO_IPV6 && (name == IPV6_MTU_DISCOVER || name == IPV6_DONTFRAG)));
}

/* Return whether the call may have to report the address of a hostname (trap/addresses/hostname_ports.py). */
static bool may_report_hostname(const struct call *call)
{
    return call->raw.data.nr == SYS_getsockname && IS(GET(call->program, hostname_ports), addresses);
}

/* Let the call continue if it needs no handling. `sock` is our copy of its socket. */
bool pass_socket(const struct call *call, int sock)
{
    if (!is_passing(call, sock) || sets_fragment_option(call) || may_report_hostname(call))
        return false;
    call_continue(call);
    return true;
}

/* Do the same for a connect() whose address has been read. */
bool pass_connect(const struct call *call, int sock, const union address *to, size_t size)
{
    if (!is_passing(call, sock) || may_lack_route(to, size))
        return false;
    call_continue(call);
    return true;
}

bool pass_through(struct call *call)
{
    if (!passing_kinds(call->raw.data.nr))
        return false;
    int sock = caller_copy(call, INT_ARGUMENT(call, 0));
    union address to = {0};
    size_t size = (size_t)INT_ARGUMENT(call, 2);
    if (call->raw.data.nr == SYS_connect && size <= sizeof to && caller_read(call, ARGUMENT(call, 1), &to, size))
        return pass_connect(call, sock, &to, size);
    return pass_socket(call, sock);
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
    Object cookie;
    caller_copy_socket(call, &cookie);
    Object end = lookup(core.ends_by_cookie, cookie);
    if (!end || GET_INT(end, kind) != EGRESS || contains(FINAL(GET(core.worker, background)), cookie))
        return false;
    call_continue(call);
    return true;
}
