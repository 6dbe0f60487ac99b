/* Connects a socket of the host to a listener of the kernel generator, as features/kernel/worker/direct.py does. */
#include "transports.h"

#include <inttypes.h>
#include <linux/bpf.h>

/* The formats of the maps, as in native/bpf/shared.h. Ports are in host order. */
enum { LOCAL_PATH = 1 };
struct gate {
    uint64_t id;
    uint8_t rest[48];
};
struct caller {
    uint8_t address[4];
    uint16_t port, real_port;
};
struct endpoint {
    uint8_t address[16];
    uint32_t port;
};
struct arrival {
    struct endpoint client, server;
    uint8_t proof[12];
    uint16_t path, seen;
};

/* Read a listener's link (features/kernel/worker/gate_links.py). Return false if it has none. */
bool gate_find(Object row, struct gate_link *link)
{
    char path[48], text[80] = {0};
    snprintf(path, sizeof path, "state/gate-%" PRIu64, as_unsigned(GET(row, cookie)));
    return readlink(path, text, sizeof text - 1) > 0 &&
           sscanf(text, "%u %u %u %" SCNu64, &link->arrivals_map, &link->gates_map, &link->port, &link->gate) == 4;
}

/* Return a descriptor of the map with this ID, or -1. */
static int map_open(uint32_t id)
{
    union bpf_attr attributes;
    memset(&attributes, 0, sizeof attributes);
    attributes.map_id = id;
    long map = syscall(SYS_bpf, BPF_MAP_GET_FD_BY_ID, &attributes, sizeof attributes);
    return map < 0 ? -1 : own(map);
}

/* Look up, update or delete an entry, and return whether that has succeeded. */
static bool map_access(int map, enum bpf_cmd command, const void *key, void *value)
{
    union bpf_attr attributes;
    memset(&attributes, 0, sizeof attributes);
    attributes.map_fd = (uint32_t)map;
    attributes.key = (uintptr_t)key;
    attributes.value = (uintptr_t)value;
    return !syscall(SYS_bpf, command, &attributes, sizeof attributes);
}

/* Return whether the real port still belongs to the link's listener. */
static bool is_open(const struct gate_link *link)
{
    struct gate gate;
    return map_access(map_open(link->gates_map), BPF_MAP_LOOKUP_ELEM, &link->port, &gate) && gate.id == link->gate;
}

static struct endpoint endpoint_of(struct name name)
{
    struct endpoint endpoint = {.port = ntohs(name.port)};
    memcpy(endpoint.address, name.address, sizeof name.address);
    return endpoint;
}

/* Return the address at this offset in 127.0.0.0/8. */
static struct name loopback(uint32_t offset, uint16_t port)
{
    union address address = {.v4 = {.sin_family = AF_INET, .sin_port = htons(port)}};
    address.v4.sin_addr.s_addr = htonl(IN_LOOPBACKNET << 24 | offset);
    return name_decode(&address);
}

/* Bind the socket to one of many loopback addresses, and tell the gate who it is, as inbound.announce() does. */
static bool announce(const struct attempt *attempt, int ours, int arrivals, struct caller *caller)
{
    union address address;
    struct name source = loopback((uint32_t)(as_unsigned(attempt->cookie) & 0xffff) << 8 | 2, 0);
    if (bind(ours, &address.any, name_encode(&address, attempt->family, source)))
        return false;
    memcpy(caller->address, source.address + sizeof source.address - sizeof caller->address, sizeof caller->address);
    caller->port = ntohs(name_of(ours).port);
    struct arrival arrival = {
        .client = endpoint_of(attempt->addresses.client),
        .server = endpoint_of(attempt->addresses.server),
        .path = LOCAL_PATH,
    };
    return map_access(arrivals, BPF_MAP_UPDATE_ELEM, caller, &arrival);
}

/* Connect through the gate, and return whether the listener has taken the socket at once. */
static bool dial(const struct attempt *attempt, int ours, const struct gate_link *link)
{
    int arrivals = map_open(link->arrivals_map);
    struct caller caller = {.real_port = (uint16_t)link->port};
    if (!announce(attempt, ours, arrivals, &caller))
        return false;
    touched_apply_to_remote(touched_read(attempt), ours);
    union address to;
    socklen_t size = name_encode(&to, attempt->family, loopback(1, caller.real_port));
    bool has_connected = (!connect(ours, &to.any, size) || errno == EINPROGRESS) && is_connected(ours);
    struct arrival arrival;
    if (!map_access(arrivals, BPF_MAP_LOOKUP_ELEM, &caller, &arrival))
        return errno == ENOENT; /* the hooks delete it when the server's side is established */
    if (has_connected && arrival.seen)
        return true;
    map_access(arrivals, BPF_MAP_DELETE_ELEM, &caller, NULL);
    return false;
}

/* Return a non-blocking socket that is connected to the listener, or -1 if the client must take the fallback. */
int gate_connect(const struct attempt *attempt, const struct gate_link *link)
{
    if (!is_open(link))
        return -1;
    int ours = own(socket(attempt->family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
    if (attempt->family == AF_INET6)
        set_int_option(ours, IPPROTO_IPV6, IPV6_V6ONLY, 0);
    uid_t uid = (uid_t)GET_INT(GET(attempt->call->program, identity), uid);
    if ((uid == core.uid || !fchown(ours, uid, (gid_t)-1)) && dial(attempt, ours, link))
        return ours;
    close_now(ours);
    return -1;
}
