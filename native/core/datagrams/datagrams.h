/* The relay's part of the core: it forwards the datagrams of established conversations between hosts.
 *
 * `relay` is always a CoreForwarder (relay/other_hosts/core_forwarder.py). A *frame* is what a program's device reads
 * or writes, and a *packet* is what travels between relays: a header, and a datagram or one of its two parts.
 */
#pragma once

#include "../worker/worker.h"

#include <arpa/inet.h>
#include <netinet/udp.h>

/* The offsets in a packet's header, and its constants, as in peer/header/datagram.py. */
enum {
    VERSION_AT = 0,
    KIND_AT = 1,
    TRAFFIC_CLASS_AT = 2,
    KEY_ID_AT = 3,
    PROOF_AT = 7,
    RECEIVER_AT = 23,
    SENDER_AT = 31,
    COUNTER_AT = 39,
    INSTANCE_AT = 47,
    SOURCE_AT = 55,
    DESTINATION_AT = 71,
    SOURCE_PORT_AT = 87,
    PORT_AT = 89,
    TAGS_AT = 91,
};
enum { KEY_ID_SIZE = 4, EPOCH_SIZE = 8, ADDRESS_SIZE = 16 };
enum { WITHOUT_PARTY = 1, WITH_PARTY = 2 };
enum { WHOLE = 0, FIRST = 0x40, REST = 0x80 };

/* The limits of linux/sockets/udp_offload.py. The second is also the size of the longest packet. */
enum { MAX_BATCH_COUNT = 64, MAX_BATCH_BYTES = 65507 };
/* The most bytes that precede the payload in a frame: virtio-net, Ethernet, IPv6 and UDP. */
enum { MAX_FRAME_HEADERS = 10 + 14 + 40 + 8 };

/* The relay's counters, in the order of core_forwarder.COUNTERS. */
enum relay_counter { DELIVERED, UDP_SENT, UDP_ARRIVED, UDP_BATCHED, UDP_DROPPED, CORE_DATAGRAMS };

struct span {
    const uint8_t *data;
    size_t size;
};

union relay_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* Consecutive items of `segment` bytes each; the last may be shorter. `data` has room for MAX_BATCH_BYTES. */
struct batch {
    uint8_t *data;
    size_t size, segment, count;
};

/* A program's device, with the sizes of the headers before the IP packet. Either may be 0. */
struct device {
    int fd;
    size_t vnet_size, link_size;
};

/* A parsed frame. `key` is that of its hop. If `segment` is not 0, the payload is a batch of datagrams of that size. */
struct frame {
    struct span key, payload;
    size_t segment;
    uint8_t traffic_class;
};

/* OpenSSL's SHA-256 functions, and its contexts after the HMAC's first blocks (peer/header/libcrypto.py). */
struct hmac_state {
    int (*update)(void *context, const void *data, size_t size);
    int (*final)(uint8_t *digest, void *context);
    uint8_t inner[128], outer[128];
};

/* A HeaderKey. Its state is all zeros if the library cannot be called directly. */
struct mac_key {
    Object object;
    struct hmac_state state;
};

static inline size_t read16(const uint8_t *at) { return (size_t)(at[0] << 8 | at[1]); }
static inline void write16(uint8_t *at, size_t value) { memcpy(at, &(uint16_t){htons((uint16_t)value)}, 2); }
static inline void write64(uint8_t *at, uint64_t value) { memcpy(at, &(uint64_t){htobe64(value)}, 8); }
static inline size_t smaller(size_t one, size_t other) { return one < other ? one : other; }

/* shared.c */
void add_to_counter(Object relay, enum relay_counter, size_t amount);
long relay_table_version(Object relay);
struct span span_of(Object bytes);
bool spans_equal(struct span, struct span);
bool batch_has_room(const struct batch *, size_t size);
void batch_add(struct batch *, struct span start, struct span end);

/* packet_mac.c */
struct mac_key mac_key_of(Object key);
void packet_mac(uint8_t mac[MAC_SIZE], const struct mac_key *, struct span packet);

/* frames.c */
struct device device_of(Object relay, Object program);
ssize_t device_read(const struct device *, void *to, size_t size);
bool frame_parse(struct frame *, const struct device *, struct span raw);
void frame_deliver(Object relay, Object hop, const struct batch *, uint8_t traffic_class);

/* outgoing.c, incoming.c and polling.c */
long datagrams_send(Object relay, Object queue, long budget);
size_t datagrams_receive(Object relay);
Object datagrams_poll(Object relay, int epoll, Object timeout);
