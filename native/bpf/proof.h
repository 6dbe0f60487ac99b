/* The TCP option in which a SYN carries the client's identity to another host, and the MAC that authenticates it. */
#pragma once

#include "shared.h"

/* An experimental option (RFC 6994) in the 20 bytes that Linux leaves free in a SYN. */
struct option {
    __u8 kind, size;
    __u16 experiment;
    __u32 client;
    __u16 port;
    __u16 form_and_tick; /* the low 2 bits are the form of the addresses; then the low bits of the server's tick */
    __u32 mac[2];
};

enum { OPTION_KIND = 253, EXPERIMENT = 0x5341 };
enum { OVER_IPV6 = 1, OVER_LOOPBACK = 2, FORM_BITS = 2 };
/* A tick is 1.07 s. A proof is valid for this many before and after its own. */
enum { TICK_SHIFT = 30, MAX_SKEW = 2 };

struct sip {
    __u64 v0, v1, v2, v3;
};

INLINE __u64 rotate(__u64 value, int bits) { return value << bits | value >> (64 - bits); }

INLINE void sip_round(struct sip *s)
{
    s->v0 += s->v1;
    s->v1 = rotate(s->v1, 13) ^ s->v0;
    s->v0 = rotate(s->v0, 32);
    s->v2 += s->v3;
    s->v3 = rotate(s->v3, 16) ^ s->v2;
    s->v0 += s->v3;
    s->v3 = rotate(s->v3, 21) ^ s->v0;
    s->v2 += s->v1;
    s->v1 = rotate(s->v1, 17) ^ s->v2;
    s->v2 = rotate(s->v2, 32);
}

INLINE void sip_word(struct sip *s, __u64 word)
{
    s->v3 ^= word;
    sip_round(s);
    sip_round(s);
    s->v0 ^= word;
}

/* SipHash-2-4 of 24 bytes: the listener, the option's fields, and the SYN's sequence number with the tick. */
INLINE __u64 prove(const __u64 key[2], __u64 listener, const struct option *option, __u32 sequence, __u64 tick)
{
    struct sip s = {key[0] ^ 0x736f6d6570736575, key[1] ^ 0x646f72616e646f6d, key[0] ^ 0x6c7967656e657261,
                    key[1] ^ 0x7465646279746573};

    sip_word(&s, listener);
    sip_word(&s, option->client | (__u64)option->port << 32 | (__u64)option->form_and_tick << 48);
    sip_word(&s, sequence | tick << 32);
    sip_word(&s, 24ull << 56);
    s.v2 ^= 0xff;
#pragma unroll
    for (int round = 0; round < 4; round++)
        sip_round(&s);
    return s.v0 ^ s.v1 ^ s.v2 ^ s.v3;
}
