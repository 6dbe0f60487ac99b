/* Accepts a connection from another host at a listener's real port, if its whole header has already arrived. All other
 * connections go, unread, to trap/inbound/arrivals.py.
 */
#include "calls.h"

#include <arpa/inet.h>

static Object address_object(const union address *address)
{
    char text[INET6_ADDRSTRLEN] = "";
    int family = address->any.sa_family;
    inet_ntop(family, family == AF_INET ? (void *)&address->v4.sin_addr : &address->v6.sin6_addr, text, sizeof text);
    return TUPLE(keep(PyUnicode_FromString(text)), integer(ntohs(address->v4.sin_port)));
}

/* Return the low 32 bits of an address. In a secure cluster a real port is always IPv4, mapped or not. */
static uint32_t ipv4_of(const union address *address)
{
    return ntohl(address->any.sa_family == AF_INET ? address->v4.sin_addr.s_addr : address->v6.sin6_addr.s6_addr32[3]);
}

/* Accept one connection. The level-triggered loop calls again while more are queued. */
void accept_arrival(Object arrivals, Object listener)
{
    union address from;
    int sock = -1;
    if (IS(listener, admitted) && !memory_is_short())
        sock = accept4((int)GET_INT(listener, real_port_fd), &from.any, &(socklen_t){sizeof from}, SOCK_CLOEXEC);
    if (sock < 0) {
        METHOD(arrivals, take, core.worker, listener);
        return;
    }
    uint8_t data[MAX_HEADER_SIZE];
    struct connection_addresses addresses;
    Object header = NULL;
    ssize_t available = recv(own(sock), data, sizeof data, MSG_PEEK | MSG_DONTWAIT);
    size_t size =
        available > 0 ? header_check(data, (size_t)available, listener, ipv4_of(&from), &addresses, &header) : 0;
    if (!size) {
        METHOD(arrivals, admit, core.worker, listener, PYTHON(wrap_socket, integer(disown(sock))),
               address_object(&from));
        return;
    }
    if (recv(sock, data, size, MSG_DONTWAIT) != (ssize_t)size)
        return; /* the peer has reset the connection */
    Object row = GET(listener, row), waiter = waiter_first(listener);
    uid_t uid = (uid_t)GET_INT(row, uid);
    if (uid != core.uid)
        checked(fchown(sock, uid, (gid_t)-1)); /* for `ss`, and for routing rules by user */
    count(ARRIVED_BY_CORE);
    int carrier;
    bool is_early = lacks_awaited_data(listener, sock);
    if (waiter && !is_early) {
        give_to_waiter(listener, waiter, sock, &addresses);
    } else if (is_early || (carrier = carrier_open(row)) < 0 || !carrier_send(carrier, sock, &addresses)) {
        METHOD(arrivals, deliver, core.worker, listener, PYTHON(wrap_socket, integer(disown(sock))),
               addresses_object(&addresses), header);
        return;
    }
    count(ARRIVED);
}
