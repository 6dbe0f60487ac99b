/* A connection at a listener's real port whose whole header is there. trap/inbound/arrivals.py takes all others, unread. */
#include "core.h"

#include <arpa/inet.h>

static Object address_object(const union address *address)
{
    char text[INET6_ADDRSTRLEN] = "";
    int family = address->any.sa_family;
    inet_ntop(family, family == AF_INET ? (void *)&address->v4.sin_addr : &address->v6.sin6_addr, text, sizeof text);
    return TUPLE(keep(PyUnicode_FromString(text)), integer(ntohs(address->v4.sin_port)));
}

/* In a secure cluster a real port is IPv4, mapped or not. */
static uint32_t last_word(const union address *address)
{
    return ntohl(address->any.sa_family == AF_INET ? address->v4.sin_addr.s_addr : address->v6.sin6_addr.s6_addr32[3]);
}

/* One at a time: the loop comes back while more are there. */
void take_arrival(Object arrivals, Object listener)
{
    union address from;
    int sock = -1;
    if (IS(listener, admitted) && !memory_is_short())
        sock = accept4((int)GET_INT(listener, real), &from.any, &(socklen_t){sizeof from}, SOCK_CLOEXEC);
    if (sock < 0) {
        METHOD(arrivals, take, core.worker, listener);
        return;
    }
    uint8_t data[HEADER_LARGEST];
    struct note note;
    ssize_t there = recv(own(sock), data, sizeof data, MSG_PEEK | MSG_DONTWAIT);
    size_t size = there > 0 ? header_check(data, (size_t)there, listener, last_word(&from), &note) : 0;
    if (!size) {
        METHOD(arrivals, admit, core.worker, listener, PYTHON(arrival, integer(disown(sock))), address_object(&from));
        return;
    }
    if (recv(sock, data, size, MSG_DONTWAIT) != (ssize_t)size)
        return; /* reset since */
    Object row = GET(listener, row), waiter = waiter_first(listener);
    uid_t uid = (uid_t)GET_INT(row, uid);
    if (uid != core.uid)
        checked(fchown(sock, uid, (gid_t)-1)); /* for rules that go by a socket's user */
    count(ARRIVED_BY_CORE);
    int carrier;
    if (waiter) {
        give_to_waiter(listener, waiter, sock, &note);
    } else if ((carrier = carrier_open(row)) < 0 || !carrier_send(carrier, sock, &note)) {
        METHOD(arrivals, bring, core.worker, listener, PYTHON(arrival, integer(disown(sock))), note_object(&note));
        return;
    }
    count(ARRIVED);
}
