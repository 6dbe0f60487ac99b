/* Computes the MAC of HeaderKey.mac() with that key's hashlib objects. */
#include "scope.h"

struct signing {
    Object key, data;
    uint8_t *mac;
};

static Object hash(Object start, Object data)
{
    Object state = C_METHOD(start, copy);
    C_METHOD(state, update, data);
    return C_METHOD(state, digest);
}

static void sign(void *argument)
{
    struct signing *signing = argument;
    Object inner = hash(GET(signing->key, inner), signing->data);
    size_t size;
    memcpy(signing->mac, as_bytes(hash(GET(signing->key, outer), inner), &size), MAC_SIZE);
}

void mac_compute(uint8_t mac[MAC_SIZE], Object key, Object data) { scoped(sign, &(struct signing){key, data, mac}); }

bool macs_equal(const uint8_t one[MAC_SIZE], const uint8_t other[MAC_SIZE])
{
    volatile uint8_t difference = 0;
    for (size_t at = 0; at < MAC_SIZE; at++)
        difference |= one[at] ^ other[at];
    return !difference;
}
