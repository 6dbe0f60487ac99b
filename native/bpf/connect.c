/* The connect() hook: it looks up the switch's decision, picks a backend, and rewrites the address to a real one. */
#include "shared.h"

enum { STREAM = 1, DNS_PORT = 53, FIRST_EPHEMERAL_PORT = 32768 };
/* The key for the addresses of 127/8 that no listener is bound to (OTHER_LOOPBACK in
 * features/kernel/compiler/routes.py). */
#define OTHER_LOOPBACK 0x0000007f
/* fe80::1, the address on a program's device (OWN_LINK in model/address.py). */
#define OWN_LINK 0x000080fe, 0, 0, LOOPBACK6

INLINE bool in_range(const struct route *range, __u64 high, __u64 low, __u32 port)
{
    return port >= range->first_port && port <= range->last_port &&
           (high > range->first[0] || (high == range->first[0] && low >= range->first[1])) &&
           (high < range->last[0] || (high == range->last[0] && low <= range->last[1]));
}

/* Return the route for the address and port, else the one for the address, else the first matching range. */
INLINE struct route *find_route(void *routes, const struct endpoint *to)
{
    struct route_key key = {to->address, (__u16)to->port, false};
    struct route *route = map_lookup_elem(routes, &key);

    if (route)
        return route;
    if (is_v4(&to->address) && is_loopback(&to->address)) {
        key.address.word[3] = OTHER_LOOPBACK;
        if (to->address.word[3] != LOOPBACK4 && (route = map_lookup_elem(routes, &key)))
            return route;
    }
    key.port = 0;
    if ((route = map_lookup_elem(routes, &key)))
        return route;

    const __u32 *word = to->address.word;
    __u64 high = __builtin_bswap64(word[0] | (__u64)word[1] << 32);
    __u64 low = __builtin_bswap64(word[2] | (__u64)word[3] << 32);

    key = (struct route_key){.is_range = true};
    for (int index = 0; index < MAX_RANGES; index++) {
        key.port = (__u16)index;
        if (!(route = map_lookup_elem(routes, &key)) || in_range(route, high, low, to->port))
            return route;
    }
    return NULL;
}

/* Advance the round-robin position. All programs share it, or each short-lived client would start at the same backend.
 */
INLINE __u32 next_turn(const struct endpoint *to)
{
    __u32 first = 1, *turn = map_lookup_elem(&turns, to);

    if (turn)
        return (*turn)++;
    map_update_elem(&turns, to, &first, BPF_NOEXIST);
    return 0;
}

/* Return the index of the backend to try first, as model/routing/balance.py would. */
INLINE __u32 pick(const struct route *route, struct end *end)
{
    if (route->count < 2)
        return 0;

    __u64 turn = route->random ? get_prandom_u32() : next_turn(&end->peer);
    __u32 position = (__u32)(turn * route->step % route->total);

    /* Counting in a map's memory keeps the verifier from following each result separately. */
    volatile __u32 *index = &end->scratch;

    *index = 0;
    for (int i = 0; i < MAX_BACKENDS && position >= route->bounds[i]; i++)
        ++*index;
    return *index;
}

/* Return the real IPv4 address, or 0 if no backend is available. Sets `*remote_down` if a remote one was skipped. */
INLINE __u32 choose_backend(const struct route *route, struct end *end, bool *remote_down)
{
    __u32 first = pick(route, end), count = route->count;

    for (__u32 i = 0; i < MAX_BACKENDS && i < count; i++) {
        __u64 id = route->backends[(first + i) % count & (MAX_BACKENDS - 1)];
        struct backend *backend = map_lookup_elem(&backends, &id);

        if (!backend)
            continue;
        if (!backend->address) {
            struct gate *gate = map_lookup_elem(&gates, &backend->port);

            if (!gate || gate->id != id)
                continue; /* closed a moment ago */
        } else if (backend->down_until > ktime_get_ns()) {
            *remote_down = true;
            continue;
        }
        end->backend = id;
        end->clock_offset = backend->clock_offset;
        end->real_port = (__u16)backend->port;
        end->path = backend->address ? REMOTE : LOCAL;
        end->has_timeout = backend->address && (count > 1 || route->has_others);
        return backend->address ?: LOOPBACK4;
    }
    return 0;
}

/* Leave the connection to the worker. Return the real IPv4 address. */
INLINE __u32 choose_fallback(const struct identity *identity, struct end *end)
{
    end->path = FALLBACK;
    end->backend = end->has_timeout = 0;
    end->real_port = (__u16)identity->fallback_port;
    return LOOPBACK4;
}

/* Return an errno, or 0. `*real` receives the IPv4 address to connect to, and stays 0 if no rewrite is needed. */
INLINE int decide(struct end *end, __u32 *real)
{
    struct identity *identity = get_local_storage(&identities, 0);
    struct address *to = &end->peer.address;
    bool v4 = is_v4(to), remote_down = false;

    if (v4 && end->v6only)
        return ENETUNREACH;
    if (!to->word[3] && (v4 || !(to->word[0] | to->word[1] | to->word[2])))
        *to = loopback(v4);
    if (!valid_settings())
        return ECONNREFUSED;

    void *routes = map_lookup_elem(&programs, &identity->program);

    if (!routes)
        return ENOBUFS;
    if (end->peer.port != DNS_PORT) {
        struct route *route = find_route(routes, &end->peer);

        if (!route)
            return ENOBUFS;
        if (route->action == REFUSE)
            return route->error ?: EPERM;
        /* A program on another host may have advertised this ephemeral port before its row arrived. The worker waits
         * for it.
         */
        if (route->action == REFUSE_UNLESS_NEW && end->peer.port < FIRST_EPHEMERAL_PORT)
            return ECONNREFUSED;
        if (route->action == TO_OUTSIDE) {
            end->path = EGRESS;
            return 0;
        }
        if (route->action == BALANCE) {
            if ((*real = choose_backend(route, end, &remote_down)))
                return 0;
            if (!remote_down && !route->has_others)
                return ECONNREFUSED;
        }
    }
    *real = choose_fallback(identity, end);
    return 0;
}

/* Return whether this address means the program itself. */
INLINE bool is_own(const struct identity *identity, const struct address *address)
{
    return is_loopback(address) || is_same(address, is_v4(address) ? &identity->source4 : &identity->source6) ||
           is_same(address, &(struct address){{OWN_LINK}});
}

/* Return whether the server may see the address that the client has bound. Other programs see only its virtual IP. */
INLINE bool keeps_source(const struct identity *identity, const struct end *end)
{
    const struct address *from = &end->local.address, *to = &end->peer.address;

    if (end->bound != BOUND_ADDRESS || is_v4(from) != is_v4(to))
        return false;
    if (end->path == REMOTE) /* the TCP option can describe no other pair */
        return is_v4(to) && is_loopback(from) && is_loopback(to);
    return is_own(identity, from) && is_own(identity, to);
}

INLINE void choose_source(const struct identity *identity, struct end *end)
{
    const struct address *to = &end->peer.address;

    if (keeps_source(identity, end))
        return;
    if (end->bound)
        end->bound = BOUND_PORT;
    if (is_loopback(to))
        end->local.address = loopback(is_v4(to));
    else if (is_own(identity, to))
        end->local.address = *to;
    else
        end->local.address = is_v4(to) ? identity->source4 : identity->source6;
}

INLINE int redirect(struct bpf_sock_addr *call, struct address to, __u32 *real)
{
    if (is_nested(call))
        return PASS;
    if (call->type != STREAM)
        return refuse(EPERM); /* other sockets belong in the program's private namespace */

    struct identity *identity = get_local_storage(&identities, 0);
    struct end *end = sk_storage_get(&ends, call->sk, NULL, BPF_SK_STORAGE_GET_F_CREATE);

    if (!end)
        return refuse(ENOBUFS);
    if (end->role == LISTENER || end->role == PREPARING)
        return refuse(EISCONN);
    end->program = identity->program;
    end->role = CLIENT;
    end->path = NO_PATH;
    end->backend = end->has_timeout = 0;
    end->peer = (struct endpoint){to, swap16((__u16)call->user_port)};

    int error = decide(end, real);

    if (error) {
        count_flow(end, error);
        return refuse(error);
    }
    /* A socket that has reported a link-local address cannot leave the host (set_scope() in names.c). */
    if (call->sk->bound_dev_if == LOOPBACK_INDEX && (end->path == REMOTE || end->path == EGRESS))
        *real = choose_fallback(identity, end);
    choose_source(identity, end);
    if (end->bound) {
        struct connection connection = connection_of(end);

        if (map_lookup_elem(&connections, &connection))
            return refuse(EADDRNOTAVAIL);
    }
    if (*real)
        call->user_port = swap16(end->real_port);
    return PASS;
}

SECTION("connect4") int connect4(struct bpf_sock_addr *call)
{
    __u32 real = 0;
    int verdict = redirect(call, mapped(call->user_ip4), &real);

    if (real)
        call->user_ip4 = real;
    return verdict;
}

SECTION("connect6") int connect6(struct bpf_sock_addr *call)
{
    struct address to = {{call->user_ip6[0], call->user_ip6[1], call->user_ip6[2], call->user_ip6[3]}};
    __u32 real = 0;
    int verdict = redirect(call, to, &real);

    if (real) {
        call->user_ip6[0] = call->user_ip6[1] = 0;
        call->user_ip6[2] = MAPPED;
        call->user_ip6[3] = real;
    }
    return verdict;
}
