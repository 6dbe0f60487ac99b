/* A listener's gate. It runs when a packet is matched to the listener, and rejects unknown clients like a closed port.
 */
#include "proof.h"

enum { IPV4 = 0x0008, SOURCE_OFFSET = 12, TCP_HEADER = 20, SYN = 2 };

struct tcp_start {
    __u16 from, to;
    __u32 sequence, acknowledged;
    __u8 size, flags;
};

/* Read our TCP option, which is the last one in the SYN. A path that moves it fails its probe, and is not used. */
INLINE bool read_option(struct sk_reuseport_md *packet, const struct tcp_start *tcp, struct option *option)
{
    __u32 size = (__u32)(tcp->size >> 4) * 4;

    return size >= TCP_HEADER + sizeof *option && !skb_load_bytes(packet, size - 20, option, sizeof *option) &&
           option->kind == OPTION_KIND && option->size == sizeof *option && option->experiment == EXPERIMENT;
}

INLINE bool is_proven(struct settings *config, struct gate *gate, struct option *option, __u32 sequence, __u64 tick)
{
    __u64 mac = option->mac[0] | (__u64)option->mac[1] << 32;

    for (__u64 index = 0; index < MAX_KEYS && index < config->key_count; index++)
        if (prove(config->keys[index], gate->id, option, sequence, tick) == mac)
            return true;
    return false;
}

/* Return the client's tick if it is close to ours, and otherwise one under which its proof fails. */
INLINE __u64 claimed_tick(const struct option *option)
{
    __u64 earliest = (ktime_get_ns() >> TICK_SHIFT) - MAX_SKEW;
    __u64 ahead = (__u16)((option->form_and_tick >> FORM_BITS << FORM_BITS) - (earliest << FORM_BITS)) >> FORM_BITS;

    return ahead <= 2 * MAX_SKEW ? earliest + ahead : earliest;
}

INLINE struct arrival arrival_of(const struct option *option, const struct gate *gate)
{
    struct arrival arrival = {.mac = option->mac[0] | (__u64)option->mac[1] << 32, .path = REMOTE};
    bool v4 = !(option->form_and_tick & OVER_IPV6);

    arrival.client.port = option->port;
    if (option->form_and_tick & OVER_LOOPBACK) {
        arrival.server.address = loopback(v4);
        arrival.client.address = v4 ? mapped(option->client) : loopback(false);
    } else if (v4) {
        arrival.client.address = mapped(option->client);
        arrival.server.address = gate->local4;
    } else {
        arrival.client.address = (struct address){{ULA, option->client}};
        arrival.server.address = gate->local6;
    }
    return arrival;
}

/* Return whether a SYN is from the local client that registered this port. After the first, only retransmissions pass.
 */
INLINE bool is_announced(struct arrival *arrival, __u32 sequence)
{
    if (!arrival || arrival->path == REMOTE)
        return false;
    if (!arrival->seen) {
        arrival->sequence = sequence;
        arrival->seen = true;
    }
    return arrival->sequence == sequence;
}

/* Return the port's gate, and choose the program's listener. Once that has closed, only the worker's backstop is left
 * at the port (features/kernel/worker/inbound.py), and it has a gate if another listener can take its clients.
 */
INLINE struct gate *find_gate(struct sk_reuseport_md *packet, __u32 port)
{
    struct gate *gate = map_lookup_elem(&gates, &port);

    sk_select_reuseport(packet, &listeners, &port, 0);
    port += BACKSTOP;
    return gate ?: map_lookup_elem(&gates, &port);
}

SECTION("gate") int admit(struct sk_reuseport_md *packet)
{
    struct settings *config = valid_settings();
    struct tcp_start tcp;
    struct caller caller;
    struct option option;

    if (!config || packet->eth_protocol != IPV4 || skb_load_bytes(packet, 0, &tcp, sizeof tcp) ||
        skb_load_bytes_relative(packet, SOURCE_OFFSET, &caller.address, 4, BPF_HDR_START_NET))
        return SK_DROP;
    caller.port = swap16(tcp.from);
    caller.real_port = swap16(tcp.to);

    struct gate *gate = find_gate(packet, caller.real_port);
    struct arrival *known = map_lookup_elem(&arrivals, &caller);

    if (!gate)
        return SK_DROP;
    if (!(tcp.flags & SYN)) /* the answer to a SYN cookie */
        return known ? SK_PASS : SK_DROP;
    if (is_announced(known, tcp.sequence))
        return SK_PASS;
    if (gate->kind == FALLBACK_GATE || !read_option(packet, &tcp, &option))
        return SK_DROP;

    if (config->tunnel_network && (caller.address & config->tunnel_mask) != config->tunnel_network)
        return SK_DROP;

    /* A probe is sent to learn our clock, so it carries no tick. */
    __u64 tick = gate->kind == PROBE_GATE ? 0 : claimed_tick(&option);

    if (!is_proven(config, gate, &option, tcp.sequence, tick))
        return SK_DROP;

    struct arrival arrival = arrival_of(&option, gate);
    bool used = true;

    if (known && known->mac == arrival.mac) /* a retransmission */
        return SK_PASS;
    if (map_update_elem(&used_macs, &arrival.mac, &used, BPF_NOEXIST))
        return SK_DROP;
    return map_update_elem(&arrivals, &caller, &arrival, BPF_ANY) ? SK_DROP : SK_PASS;
}
