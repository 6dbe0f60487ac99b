/* The kernel trap generator's maps and helpers. src/appswitch/features/kernel/layout.py has the same structures.
 *
 * Addresses are 16 bytes in network order, with IPv4 mapped. Ports are in host order. No hook runs for data packets.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <stdbool.h>
#include <stddef.h>

#define SECTION(name) __attribute__((section("hook/" name), used))
#define INLINE static inline __attribute__((always_inline))
#define swap16 __builtin_bswap16 /* both supported architectures are little-endian */

/* Names the sources of this object file (features/kernel/objects.py). The build defines MARK. */
static const char mark[] __attribute__((section(".sources"), used)) = MARK;

#define MAPPED 0xffff0000
#define LOOPBACK4 0x0100007f
#define LOOPBACK6 0x01000000
/* The first 12 bytes of the IPv6 address that stands for an IPv4 one (ULA in model/identity.py). */
#define ULA 0x707061fd, 0x74697773, 0x00006863

enum { MAX_BACKENDS = 32, MAX_RANGES = 256, MAX_KEYS = 4 };
/* The index of `lo` in every network namespace. */
enum { LOOPBACK_INDEX = 1 };

struct address {
    __u32 word[4];
};

struct endpoint {
    struct address address;
    __u32 port;
};

/* The local storage of a program's cgroup. */
struct identity {
    __u64 host_namespace;
    __u32 program, fallback_port;
    struct address source4, source6;
};

struct settings {
    __u64 valid_until; /* the switch's lease: after it, no connection is made */
    __u64 key_count;
    __u32 tunnel_network, tunnel_mask; /* in a secure cluster: other hosts' addresses */
    __u64 keys[MAX_KEYS][2]; /* the first signs, all are accepted */
};

enum role { FRESH, PREPARING, LISTENER, CLIENT, SERVER };
/* BOUND_PORT leaves the source address to connect(). */
enum bound { UNBOUND, BOUND_PORT, BOUND_ADDRESS };
enum path { NO_PATH, LOCAL, REMOTE, FALLBACK, EGRESS, INGRESS };

/* The local storage of a socket. An accepted socket gets a copy of its listener's. */
struct end {
    struct endpoint local, peer;
    __u64 backend, clock_offset;
    __u32 program;
    __u16 real_port;
    __u8 role, path;
    __u8 bound, v6only, reuseport, has_timeout;
    __u32 scratch;
};

enum action { BALANCE, TO_WORKER, TO_OUTSIDE, REFUSE, REFUSE_UNLESS_NEW };

/* With `is_range`, `port` is the range's index. Otherwise port 0 stands for all other ports of the address. */
struct route_key {
    struct address address;
    __u16 port, is_range;
};

struct route {
    __u16 action, error;
    __u16 count;
    __u8 random, has_others;
    __u32 total, step;
    union {
        struct {
            __u64 backends[MAX_BACKENDS];
            __u32 bounds[MAX_BACKENDS];
        };
        struct {
            __u64 first[2], last[2];
            __u16 first_port, last_port;
        };
    };
};

/* A listener that the kernel connects to directly. `address` is 0 on this host. */
struct backend {
    __u32 address, port;
    __u64 clock_offset, down_until;
};

enum gate_kind { SERVICE_GATE, FALLBACK_GATE, PROBE_GATE };

/* A listener's gate, keyed by its real port. */
struct gate {
    __u64 id, instance;
    __u32 kind, program;
    struct address local4, local6;
};

/* Added to a real port, this gives the key of the gate that remains when the port's listener has closed. */
enum { BACKSTOP = 1 << 16 };

struct caller {
    __u32 address;
    __u16 port, real_port;
};

/* The virtual addresses of an admitted handshake. */
struct arrival {
    struct endpoint client, server;
    __u64 mac;
    __u32 sequence;
    __u16 path, seen;
};

/* A connection of a bound socket. Its real port differs, so the kernel would not notice a duplicate. */
struct connection {
    struct endpoint local, peer;
    __u32 program;
};

struct flow {
    struct address address;
    __u64 backend;
    __u32 program;
    __u16 port, error;
};

/* The loader replaces each of these symbols with the map of that name. */
extern char identities, settings, ends, programs, turns, backends, gates, arrivals, used_macs, flows, bell, listeners,
    connections;

#define HELPER(name, result, ...) static result (*const name)(__VA_ARGS__) = (void *)BPF_FUNC_##name
HELPER(map_lookup_elem, void *, void *map, const void *key);
HELPER(map_update_elem, long, void *map, const void *key, const void *value, __u64 flags);
HELPER(map_delete_elem, long, void *map, const void *key);
HELPER(get_local_storage, void *, void *map, __u64 flags);
HELPER(sk_storage_get, void *, void *map, void *sock, void *value, __u64 flags);
HELPER(get_netns_cookie, __u64, void *context);
HELPER(ktime_get_ns, __u64, void);
HELPER(get_prandom_u32, __u32, void);
HELPER(set_retval, long, int value);
HELPER(ringbuf_output, long, void *map, void *data, __u64 size, __u64 flags);
HELPER(skb_load_bytes, long, void *packet, __u32 offset, void *to, __u32 size);
HELPER(skb_load_bytes_relative, long, void *packet, __u32 offset, void *to, __u32 size, __u32 start);
HELPER(sk_select_reuseport, long, void *packet, void *map, void *key, __u64 flags);
HELPER(sock_ops_cb_flags_set, long, void *event, int flags);
HELPER(reserve_hdr_opt, long, void *event, __u32 size, __u64 flags);
HELPER(store_hdr_opt, long, void *event, const void *option, __u32 size, __u64 flags);
HELPER(setsockopt, long, void *event, int level, int name, void *value, int size);
HELPER(getsockopt, long, void *event, int level, int name, void *value, int size);

enum verdict { DENY, PASS };

/* Fail the system call with this errno. */
INLINE int refuse(int error)
{
    asm volatile("" : "+r"(error)); /* the verifier must see the range check */
    set_retval(error > 0 && error < 4096 ? -error : -EPERM);
    return DENY;
}

INLINE struct address mapped(__u32 address) { return (struct address){{0, 0, MAPPED, address}}; }

INLINE bool is_v4(const struct address *address)
{
    return !(address->word[0] | address->word[1]) && address->word[2] == MAPPED;
}

INLINE bool is_same(const struct address *a, const struct address *b)
{
    return !((a->word[0] ^ b->word[0]) | (a->word[1] ^ b->word[1]) | (a->word[2] ^ b->word[2]) |
             (a->word[3] ^ b->word[3]));
}

INLINE bool is_loopback(const struct address *address)
{
    if (is_v4(address))
        return (address->word[3] & 0xff) == 127;
    return !(address->word[0] | address->word[1] | address->word[2]) && address->word[3] == LOOPBACK6;
}

INLINE struct address loopback(bool v4) { return v4 ? mapped(LOOPBACK4) : (struct address){{0, 0, 0, LOOPBACK6}}; }

/* Return whether a call comes from a network namespace that the program created. No hook acts there. */
INLINE bool is_nested(void *context)
{
    struct identity *identity = get_local_storage(&identities, 0);

    return identity->host_namespace && identity->host_namespace != get_netns_cookie(context);
}

/* Return the settings, or NULL once the switch has stopped renewing its lease. */
INLINE struct settings *valid_settings(void)
{
    __u32 zero = 0;
    struct settings *found = map_lookup_elem(&settings, &zero);

    return found && ktime_get_ns() < found->valid_until ? found : NULL;
}

INLINE struct connection connection_of(const struct end *end)
{
    return (struct connection){end->local, end->peer, end->program};
}

/* Wake the process that reads the maps. */
INLINE void wake_compiler(void)
{
    __u64 nothing = 0;

    ringbuf_output(&bell, &nothing, sizeof nothing, BPF_RB_FORCE_WAKEUP);
}

/* Count a flow. Identical flows share one counter, so a busy service costs the switch almost nothing. */
INLINE void count_flow(struct end *end, int error)
{
    struct flow flow = {end->peer.address, end->backend, end->program, (__u16)end->peer.port, (__u16)error};
    __u64 one = 1, *count = map_lookup_elem(&flows, &flow);

    if (!count && !map_update_elem(&flows, &flow, &one, BPF_NOEXIST))
        wake_compiler();
    else if (count || (count = map_lookup_elem(&flows, &flow)))
        __sync_fetch_and_add(count, 1);
}
