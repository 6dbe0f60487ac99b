/* The sock_ops hook: it follows the TCP handshake on both sides, and notices when a listener closes. */
#include "proof.h"

enum { TCP = 6, USER_TIMEOUT = 18, SYN = 2 };
/* The timeout for a remote backend while others remain. It covers one lost SYN. */
enum { CONNECT_TIMEOUT_MS = 2500 };
/* A backend that has failed is skipped for this long. */
#define DOWN_NS 10000000000ull

#define OUR_CALLBACKS (BPF_SOCK_OPS_STATE_CB_FLAG | BPF_SOCK_OPS_WRITE_HDR_OPT_CB_FLAG)

INLINE void set_callbacks(struct bpf_sock_ops *event, int flags)
{
    sock_ops_cb_flags_set(event, (int)(event->bpf_sock_ops_cb_flags & ~OUR_CALLBACKS) | flags);
}

/* Change the user timeout, and return true, only if it is `from`. A value that the program has set is preserved. */
INLINE bool change_timeout(struct bpf_sock_ops *event, int from, int to)
{
    int current = -1;

    return !getsockopt(event, TCP, USER_TIMEOUT, &current, sizeof current) && current == from &&
           !setsockopt(event, TCP, USER_TIMEOUT, &to, sizeof to);
}

INLINE struct caller caller_of(struct bpf_sock_ops *event, struct end *end)
{
    return (struct caller){LOOPBACK4, (__u16)event->local_port, end->real_port};
}

/* Runs when the socket has its port, before the SYN is sent. A local gate learns of the client through a map. */
INLINE void on_connect(struct bpf_sock_ops *event, struct end *end)
{
    if (!end->bound || !end->local.port) /* IP_BIND_ADDRESS_NO_PORT binds only the address */
        end->local.port = event->local_port;
    set_callbacks(event, end->path == REMOTE ? OUR_CALLBACKS : BPF_SOCK_OPS_STATE_CB_FLAG);
    if (end->path == LOCAL || end->path == FALLBACK) {
        struct caller caller = caller_of(event, end);
        struct arrival arrival = {end->local, end->peer, .path = end->path};

        map_update_elem(&arrivals, &caller, &arrival, BPF_ANY);
    } else if (end->has_timeout) {
        end->has_timeout = change_timeout(event, 0, CONNECT_TIMEOUT_MS);
    }
}

INLINE void write_option(struct bpf_sock_ops *event, struct end *end)
{
    __u32 zero = 0;
    struct settings *config = map_lookup_elem(&settings, &zero); /* the first probes precede the lease */
    __u32 *header = event->skb_data;

    if (!config || !config->key_count || (void *)(header + 2) > event->skb_data_end)
        return;

    __u32 sequence = header[1];
    /* A probe belongs to no program, and does not know the other host's clock yet. */
    __u64 tick = end->program ? (ktime_get_ns() + end->clock_offset) >> TICK_SHIFT : 0;
    int form = (is_v4(&end->peer.address) ? 0 : OVER_IPV6) | (is_loopback(&end->peer.address) ? OVER_LOOPBACK : 0);
    struct option option = {OPTION_KIND,
                            sizeof option,
                            EXPERIMENT,
                            end->local.address.word[3],
                            (__u16)end->local.port,
                            (__u16)(tick << FORM_BITS | (__u64)form),
                            {0, 0}};
    __u64 mac = prove(config->keys[0], end->backend, &option, sequence, tick);

    option.mac[0] = (__u32)mac;
    option.mac[1] = (__u32)(mac >> 32);
    store_hdr_opt(event, &option, sizeof option, 0);
}

INLINE void finish(struct bpf_sock_ops *event, struct end *end, int error)
{
    set_callbacks(event, 0);
    if (end->has_timeout)
        change_timeout(event, CONNECT_TIMEOUT_MS, 0);
    if (end->program && end->path != FALLBACK) /* the worker records those */
        count_flow(end, error);
}

INLINE void on_connected(struct bpf_sock_ops *event, struct end *end)
{
    struct connection connection = connection_of(end);
    bool exists = true;

    finish(event, end, 0);
    if (end->bound && !map_update_elem(&connections, &connection, &exists, BPF_NOEXIST))
        set_callbacks(event, BPF_SOCK_OPS_STATE_CB_FLAG);
}

/* Free a bound client's addresses when its own side has ended. */
INLINE void on_client_state(struct bpf_sock_ops *event, struct end *end)
{
    struct connection connection = connection_of(end);

    if (event->args[1] == BPF_TCP_CLOSE_WAIT)
        return;
    set_callbacks(event, 0);
    map_delete_elem(&connections, &connection);
}

/* Return whether the program gave up a connect before the backend had a fair chance, which is until the first
 * retransmission. The kernel discards the SYN before it reports an error, but only after close() or shutdown().
 */
INLINE bool is_abandoned(struct bpf_sock_ops *event)
{
    return event->packets_out && !event->segs_in && !event->total_retrans;
}

INLINE void on_connect_failed(struct bpf_sock_ops *event, struct end *end)
{
    if (end->path == REMOTE) {
        struct backend *backend = map_lookup_elem(&backends, &end->backend);

        if (backend && !is_abandoned(event))
            backend->down_until = ktime_get_ns() + DOWN_NS;
    } else if (end->path != EGRESS) {
        struct caller caller = caller_of(event, end);

        map_delete_elem(&arrivals, &caller);
    }
    finish(event, end, event->segs_in ? ECONNREFUSED : ETIMEDOUT);
}

/* Set the virtual addresses of an accepted socket. If its arrival was evicted from the map, the client is 0.0.0.0. */
INLINE void on_accept(struct bpf_sock_ops *event, struct bpf_sock *sock, struct end *end)
{
    struct caller caller = {sock->dst_ip4, swap16(sock->dst_port), end->real_port};
    struct arrival *arrival = map_lookup_elem(&arrivals, &caller);

    set_callbacks(event, 0);
    end->role = SERVER;
    if (!arrival) {
        end->peer = (struct endpoint){mapped(0), 0};
        end->path = INGRESS;
        return;
    }
    end->peer = arrival->client;
    end->local.address = arrival->server.address;
    end->local.port = arrival->server.port ?: end->local.port;
    end->path = (__u8)arrival->path;
    map_delete_elem(&arrivals, &caller);
}

/* Remove a closing listener's gate. This runs before the port is free, so no client is sent to its next owner. */
INLINE void close_gate(struct end *end)
{
    __u32 port = end->real_port;

    end->role = FRESH;
    map_delete_elem(&gates, &port);
    wake_compiler();
}

SECTION("sockops") int handshake(struct bpf_sock_ops *event)
{
    __u32 op = event->op;

    if (op < BPF_SOCK_OPS_TCP_CONNECT_CB || op == BPF_SOCK_OPS_NEEDS_ECN)
        return PASS;

    struct bpf_sock *sock = event->sk;
    struct end *end = sock ? sk_storage_get(&ends, sock, NULL, 0) : NULL;

    if (!end)
        return PASS;
    if (op == BPF_SOCK_OPS_TCP_CONNECT_CB)
        on_connect(event, end);
    else if (op == BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB)
        on_connected(event, end);
    else if (op == BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB)
        on_accept(event, sock, end);
    else if (op == BPF_SOCK_OPS_TCP_LISTEN_CB)
        set_callbacks(event, BPF_SOCK_OPS_STATE_CB_FLAG);
    else if (op == BPF_SOCK_OPS_STATE_CB && event->args[1] == BPF_TCP_CLOSE && event->args[0] == BPF_TCP_SYN_SENT)
        on_connect_failed(event, end);
    else if (op == BPF_SOCK_OPS_STATE_CB && event->args[0] == BPF_TCP_LISTEN)
        close_gate(end);
    else if (op == BPF_SOCK_OPS_STATE_CB && end->role == CLIENT && event->args[0] != BPF_TCP_SYN_SENT)
        on_client_state(event, end);
    else if (op == BPF_SOCK_OPS_HDR_OPT_LEN_CB && end->path == REMOTE && event->skb_tcp_flags & SYN)
        reserve_hdr_opt(event, sizeof(struct option), 0);
    else if (op == BPF_SOCK_OPS_WRITE_HDR_OPT_CB && end->path == REMOTE && event->skb_tcp_flags & SYN)
        write_option(event, end);
    return PASS;
}
