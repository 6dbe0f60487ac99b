/* Connects to another host, with the header in the SYN. handshakes.c or placeholders.c waits for the reply, and Python
 * handles failover to the next instance (trap/transports/remote.py).
 */
#include "transports.h"

#ifndef IP_LOCAL_PORT_RANGE
#define IP_LOCAL_PORT_RANGE 51
#endif
#define ALL_PORTS 0xffff0000u

/* Return whether earlier connections to this host have worked, including Fast Open. */
static bool is_healthy_host(Object address)
{
    Object peer = lookup(FINAL(GET(core.hosts, _peers)), address);
    return peer && now() >= as_float(GET(peer, _plain_until)) && !contains(FINAL(GET(core.hosts, _silent)), address);
}

static int open_socket(const struct attempt *attempt, int family, Object options)
{
    Object program = attempt->call->program;
    int ours = own(socket(family, SOCK_STREAM | SOCK_CLOEXEC, 0));
    uid_t uid = (uid_t)GET_INT(GET(program, identity), uid);
    if (uid != core.uid)
        checked(fchown(ours, uid, (gid_t)-1)); /* for `ss`, and for routing rules by user */
    uint32_t all_ports = ALL_PORTS; /* see `search_all_ports` in linux/sockets/tcp.py */
    setsockopt(ours, IPPROTO_IP, IP_LOCAL_PORT_RANGE, &all_ports, sizeof all_ports);
    attempt_copy_options(attempt, ours);
    touched_apply_to_remote(options, ours);
    set_int_option(ours, IPPROTO_TCP, TCP_FASTOPEN_NO_COOKIE, 1);
    return ours;
}

/* How a connect is served while it may still fail over (trap/inspection/failover_clients.py). */
enum way { DIRECTLY, BY_PLACEHOLDER, PARKED, AS_PYTHON_DECIDES };

static bool is_valid_for(Object deadlines, Object client)
{
    Object until = lookup(deadlines, client);
    return until && now() < as_float(until);
}

/* Choose for a client that needs a placeholder, as _continue_in_background() of trap/transports/remote.py does. */
static enum way choose_placeholder(const struct attempt *attempt, Object clients, Object client)
{
    Object reads_error = lookup(GET(clients, _reads_error), client);
    if (reads_error == Py_True)
        return BY_PLACEHOLDER;
    Object observed = lookup(GET(clients, observed), item(client, 0));
    if (!reads_error && (!observed || no_exception(PyObject_RichCompareBool(observed, client, Py_NE))))
        return AS_PYTHON_DECIDES;
    bool is_nearby = GET_INT(peer_of(attempt->row), slow_handshakes) < as_int(SUPPORT(MAX_SLOW_HANDSHAKES));
    return is_nearby ? PARKED : AS_PYTHON_DECIDES;
}

static enum way choose_way(const struct attempt *attempt)
{
    if (!attempt->nonblocking || !attempt_can_fail_over(attempt))
        return DIRECTLY;
    const struct call *call = attempt->call;
    Object clients = GET(call->program, failover_clients);
    Object client = TUPLE(caller_process(call), unsigned_integer(call->raw.data.instruction_pointer));
    if (is_valid_for(GET(clients, _placeholder_until), client))
        return choose_placeholder(attempt, clients, client);
    return is_valid_for(GET(clients, direct_until), client) ? DIRECTLY : AS_PYTHON_DECIDES;
}

bool connect_remote(struct attempt *attempt)
{
    const struct call *call = attempt->call;
    Object real = GET(attempt->row, real), family = integer(attempt->family);
    if (!is_healthy_host(item(real, 0)))
        return false;
    if (attempt->rotation)
        family = is_true(item(attempt->rotation, Rotation_has_ipv6_host)) ? integer(AF_INET6) : family;
    else if (length(attempt->rows) > 1)
        family = PYTHON(host_family, family, attempt->rows);
    union address to;
    socklen_t to_size = (socklen_t)copy_bytes(&to, sizeof to, CACHED(real_address, family, real));
    attempt_describe(attempt);
    if (!to_size || epoll_find(attempt, true) != MOVABLE)
        return false;
    attempt_set_addresses(attempt, REMOTE);
    uint8_t header[MAX_HEADER_SIZE];
    size_t size = header_write(header, attempt);
    if (!size)
        return false;
    Object options = touched_read(attempt);
    int ours = open_socket(attempt, to.any.sa_family, options);
    ssize_t sent = sendto(ours, header, size, MSG_FASTOPEN | MSG_DONTWAIT | MSG_NOSIGNAL, &to.any, to_size);
    if (sent < 0)
        return false;
    attempt_count_turn(attempt);
    int state = tcp_state(ours);
    enum way way = state == TCP_SYN_SENT ? choose_way(attempt) : DIRECTLY;
    if (state == TCP_CLOSE || (size_t)sent < size)
        way = AS_PYTHON_DECIDES;
    if ((way == BY_PLACEHOLDER || way == PARKED) && placeholder_begin(attempt, ours, options, way == PARKED))
        return true;
    if (way != DIRECTLY) {
        Object object = call_object(call), addresses = addresses_object(&attempt->addresses);
        Object unsent = bytes_of(header + sent, size - (size_t)sent);
        Object given = name_object(attempt->cluster_ip);
        PYTHON(continue_remote, core.worker, call->program, object, integer(disown(attempt->sock)), attempt->reach,
               attempt->rows, addresses, integer(disown(ours)), unsent, attempt->translation, given);
        return true;
    }
    Object end = attempt_exchange(attempt, ours);
    count(TO_REMOTE);
    if (state != TCP_SYN_SENT)
        answer_connected(attempt, ours);
    else if (!handshake_begin(attempt, end, ours))
        PYTHON(follow_remote, core.worker, call->program, call_object(call), attempt->rows, end, integer(disown(ours)),
               boolean(attempt->nonblocking), attempt->reach, unsigned_integer(attempt->started_at),
               attempt->translation);
    return true;
}
