/* Queries sockets, and converts addresses between the kernel's form and the service table's. */
#include "worker.h"

#ifndef SO_NETNS_COOKIE
#define SO_NETNS_COOKIE 71
#endif

static const uint8_t MAPPED[12] = {[10] = 0xff, [11] = 0xff};

/* Read a 64-bit option. Raises ENOTSOCK if `fd` is not a socket. */
static uint64_t wide_option(int fd, int name)
{
    uint64_t value;
    checked(getsockopt(fd, SOL_SOCKET, name, &value, &(socklen_t){sizeof value}));
    return value;
}

Object cookie_of(int fd) { return unsigned_integer(wide_option(fd, SO_COOKIE)); }

/* Return whether a socket belongs to the program's namespace, rather than to the host's or a nested one. */
bool is_own_socket(Object program, int fd)
{
    uint64_t namespace = 0;
    copy_bytes(&namespace, sizeof namespace, GET(program, _namespace));
    return wide_option(fd, SO_NETNS_COOKIE) == namespace;
}

/* Return the socket's TCP state, or -1 if it is not a TCP socket. */
int tcp_state(int fd)
{
    uint8_t state;
    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, &state, &(socklen_t){sizeof state}) ? -1 : state;
}

bool is_connected(int sock)
{
    int state = tcp_state(sock);
    return state > 0 && state != TCP_SYN_SENT && state != TCP_CLOSE;
}

int int_option(int fd, int level, int name)
{
    int value;
    checked(getsockopt(fd, level, name, &value, &(socklen_t){sizeof value}));
    return value;
}

void set_int_option(int fd, int level, int name, int value)
{
    checked(setsockopt(fd, level, name, &value, sizeof value));
}

void reset_at_close(int fd, bool on)
{
    checked(setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){on, 0}, sizeof(struct linger)));
}

/* Wait until the socket is readable or hung up, and return its events, or 0 on timeout. */
int poll_readable(int fd, int milliseconds)
{
    struct pollfd request = {.fd = fd, .events = POLLIN | POLLRDHUP};
    return checked(poll(&request, 1, milliseconds)) ? request.revents : 0;
}

bool is_v4(struct name name) { return !memcmp(name.address, MAPPED, sizeof MAPPED); }

struct name name_decode(const union address *address)
{
    struct name name = {.port = address->v4.sin_port};
    if (address->any.sa_family == AF_INET6) {
        memcpy(name.address, &address->v6.sin6_addr, sizeof name.address);
    } else {
        memcpy(name.address, MAPPED, sizeof MAPPED);
        memcpy(name.address + sizeof MAPPED, &address->v4.sin_addr, sizeof address->v4.sin_addr);
    }
    return name;
}

struct name name_of(int sock)
{
    union address address;
    checked(getsockname(sock, &address.any, &(socklen_t){sizeof address}));
    return name_decode(&address);
}

socklen_t name_encode(union address *address, int family, struct name name)
{
    if (family == AF_INET6) {
        address->v6 = (struct sockaddr_in6){.sin6_family = AF_INET6, .sin6_port = name.port};
        memcpy(&address->v6.sin6_addr, name.address, sizeof name.address);
        return sizeof address->v6;
    }
    address->v4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = name.port};
    memcpy(&address->v4.sin_addr, name.address + sizeof MAPPED, sizeof address->v4.sin_addr);
    return sizeof address->v4;
}

bool is_link_local(struct name name) { return name.address[0] == 0xFE && (name.address[1] & 0xC0) == 0x80; }

/* Return the scope id that a program sees with this name of a socket. */
uint32_t name_scope(Object program, int sock, struct name name)
{
    return is_link_local(name) ? (uint32_t)as_int(PYTHON(scope_of, program, integer(sock))) : 0;
}

struct name name_from(Object address, Object port)
{
    struct name name = {.port = htons((uint16_t)as_int(port))};
    copy_bytes(name.address, sizeof name.address, address);
    return name;
}

/* Return an (address, port) tuple. It is cached, because both ends share two names and the next connection reuses one.
 */
Object name_object(struct name name)
{
    static struct {
        struct name name;
        Object object;
    } last[16];
    __auto_type known = &last[ntohs(name.port) % 16];
    if (!known->object || memcmp(&known->name, &name, sizeof name)) {
        Object tuple = TUPLE(bytes_of(name.address, sizeof name.address), integer(ntohs(name.port)));
        Py_XDECREF(known->object);
        known->name = name;
        known->object = new_reference(tuple);
    }
    return keep(new_reference(known->object));
}

/* Apply a value that was read from another socket, as sockets.apply_options() does. `option` is (level, name). */
void option_apply(int sock, Object option, const void *value, socklen_t size)
{
    int half;
    if (contains(SUPPORT(DEVICE_OPTIONS), option))
        return;
    if (size >= sizeof half && contains(SUPPORT(DOUBLED_OPTIONS), option)) {
        memcpy(&half, value, sizeof half);
        half /= 2;
        value = &half;
        size = sizeof half;
    }
    setsockopt(sock, (int)as_int(item(option, 0)), (int)as_int(item(option, 1)), value, size);
}
