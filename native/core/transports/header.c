/* Writes and verifies the headers of connections between hosts, from a cached pattern. The headers of one client to one
 * instance differ only in the client's port, the counter and the MAC. peer/header/connection.py builds the pattern, and
 * is the only code that parses untrusted headers.
 */
#include "transports.h"

enum { FAMILY_AT = 13, LENGTH_AT = 14, FIXED = 16, TCP4 = 0x11 };
/* The counter's offset from the client's port: two ports, a field header, and the instance, epoch and sender. */
enum { COUNTER_AFTER_PORT = 4 + 3 + 3 * 8 };

static size_t port_at(const uint8_t *header) { return FIXED + (header[FAMILY_AT] == TCP4 ? 2 * 4 : 2 * 16); }

static void fill_in(uint8_t *header, uint16_t port, uint64_t counter)
{
    counter = htobe64(counter);
    memcpy(header + port_at(header), &port, sizeof port);
    memcpy(header + port_at(header) + COUNTER_AFTER_PORT, &counter, sizeof counter);
}

/* Write the next header for the attempt's instance, and return its size. Return 0 if Python must, as for the first one.
 */
size_t header_write(uint8_t header[MAX_HEADER_SIZE], const struct attempt *attempt)
{
    Object ring = GET(core.hosts, ring), sender = FINAL(GET(core.hosts, _sender)), counters = GET(sender, _counters);
    Object epoch = GET(attempt->row, epoch), last = lookup(counters, epoch);
    if (ring == Py_None || !last)
        return 0;
    Object pattern =
        CACHED(pattern, ring, GET(attempt->reach, source), GET(attempt->reach, destination),
               integer(ntohs(attempt->addresses.server.port)), GET(GET(attempt->call->program, identity), tags),
               GET(attempt->row, instance), epoch, GET(sender, _id), GET(attempt->reach, client));
    size_t size = copy_bytes(header, MAX_HEADER_SIZE - MAC_SIZE, pattern);
    uint64_t counter = as_unsigned(last) + 1;
    store(counters, epoch, unsigned_integer(counter));
    fill_in(header, attempt->addresses.client.port, counter);
    mac_compute(header + size, GET(ring, first), bytes_of(header, size));
    return size + MAC_SIZE;
}

static bool is_authentic(Object ring, const uint8_t *data, size_t size)
{
    uint8_t mac[MAC_SIZE];
    mac_compute(mac, GET(ring, first), bytes_of(data, size));
    return macs_equal(mac, data + size);
}

/* Return whether the table is unchanged since Python admitted this pattern. Any write may have changed the policy. */
static bool is_current(Object admitted)
{
    Object reading = C_CALL(FINAL(GET(GET(GET(core.worker, table), _env), begin))), version = C_METHOD(reading, id);
    C_METHOD(reading, abort);
    return as_int(version) == as_int(item(admitted, Admitted_version));
}

/* Check that `data` starts with a header that is not a replay, is signed with the primary key, and matches a pattern
 * that Python has admitted to this listener. If so, mark it as seen and return its size; `*header` is then the first
 * header of that pattern. Otherwise return 0, and Python examines the header.
 */
size_t header_check(const uint8_t *data, size_t size, Object listener, uint32_t source,
                    struct connection_addresses *addresses, Object *header)
{
    uint64_t counter;
    if (size < FIXED)
        return 0;
    size_t header_size = FIXED + (size_t)(data[LENGTH_AT] << 8 | data[LENGTH_AT + 1]);
    size_t counter_at = port_at(data) + COUNTER_AFTER_PORT;
    if (header_size > size || header_size > MAX_HEADER_SIZE || header_size < counter_at + sizeof counter + MAC_SIZE)
        return 0;
    uint8_t pattern[MAX_HEADER_SIZE];
    memcpy(pattern, data, header_size);
    fill_in(pattern, 0, 0);
    Object known = lookup(GET(listener, admitted), bytes_of(pattern, header_size - MAC_SIZE)),
           ring = GET(core.hosts, ring);
    if (!known || GET(known, row) != GET(listener, row) || ring == Py_None || !is_current(known))
        return 0;
    uint32_t required = (uint32_t)as_int(item(known, Admitted_source));
    if ((required && required != source) || !is_authentic(ring, data, header_size - MAC_SIZE))
        return 0;
    Object first = GET(known, header), party = item(first, Header_party);
    memcpy(&counter, data + counter_at, sizeof counter);
    if (!is_true(METHOD(GET(listener, windows), add, GET(first, sender), unsigned_integer(be64toh(counter)))))
        return 0;
    *addresses = (struct connection_addresses){
        .kind = party != Py_None && is_true(item(party, Party_outside)) ? INGRESS : REMOTE,
        .client = name_from(GET(first, client), integer(data[port_at(data)] << 8 | data[port_at(data) + 1])),
        .server = name_from(GET(first, server), GET(first, server_port)),
    };
    *header = first;
    return header_size;
}
