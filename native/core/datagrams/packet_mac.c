/* Computes the MAC of a packet, which covers everything but the MAC itself. */
#include "datagrams.h"

enum { DIGEST_SIZE = 32 };

struct mac_key mac_key_of(Object key)
{
    struct mac_key found = {.object = key};
    copy_bytes(&found.state, sizeof found.state, GET(key, hmac_state));
    return found;
}

static void by_libcrypto(uint8_t mac[MAC_SIZE], struct hmac_state state, struct span head, struct span body)
{
    uint8_t digest[DIGEST_SIZE];
    state.update(state.inner, head.data, head.size);
    state.update(state.inner, body.data, body.size);
    state.final(digest, state.inner);
    state.update(state.outer, digest, sizeof digest);
    state.final(digest, state.outer);
    memcpy(mac, digest, MAC_SIZE);
}

static void by_hashlib(uint8_t mac[MAC_SIZE], Object key, struct span head, struct span body)
{
    Object data = bytes_of(NULL, head.size + body.size);
    memcpy(mempcpy(PyBytes_AsString(data), head.data, head.size), body.data, body.size);
    mac_compute(mac, key, data);
}

/* The packet must have a complete header. */
void packet_mac(uint8_t mac[MAC_SIZE], const struct mac_key *key, struct span packet)
{
    struct span head = {packet.data, PROOF_AT};
    struct span body = {packet.data + RECEIVER_AT, packet.size - RECEIVER_AT};
    if (key->state.update)
        by_libcrypto(mac, key->state, head, body);
    else
        by_hashlib(mac, key->object, head, body);
}
