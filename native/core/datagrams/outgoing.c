/* Reads a program's device, and sends its datagrams to other hosts as FastPath and PeerRelays.send_all() would. */
#include "datagrams.h"

/* The size that every path carries (relay/other_hosts/path_limits.py), and bounds on a header and on a hop's key. */
enum { SAFE_SIZE = 1232, MAX_PACKET_HEADER = 4096, MAX_KEY_SIZE = 2 * ADDRESS_SIZE + 4 };

static uint8_t frame_buffer[MAX_FRAME_HEADERS + UINT16_MAX];
static uint8_t batch_buffer[MAX_BATCH_BYTES];

/* One program's turn. `raw` is the last frame that was read, and `frame` its parsed form while the state is READY. */
struct turn {
    Object relay, relays, program, queue, backlog;
    struct device device;
    long budget, frames_read;
    enum { READY, DECLINED, DRAINED, BUDGET_USED, DEVICE_FAILED } state;
    struct span raw;
    struct frame frame;
};

/* Consecutive datagrams of one conversation. `max_whole` and `max_part` are the path's limits, once it needs them. */
struct stream {
    Object relay, relays, peer, counters;
    struct mac_key key;
    int fd;
    union relay_address address;
    struct span header;
    bool knows_path;
    size_t max_whole, max_part, datagrams;
    struct batch batch;
};

static void read_frame(struct turn *turn)
{
    if (turn->budget <= 0) {
        turn->state = BUDGET_USED;
        return;
    }
    ssize_t size = length(turn->backlog)
                       ? (ssize_t)copy_bytes(frame_buffer, sizeof frame_buffer, METHOD(turn->queue, read))
                       : device_read(&turn->device, frame_buffer, sizeof frame_buffer);
    if (size < 0) {
        turn->state = errno == EAGAIN ? DRAINED : DEVICE_FAILED;
        return;
    }
    turn->frames_read++;
    turn->raw = (struct span){frame_buffer, smaller((size_t)size, sizeof frame_buffer)};
    turn->state = frame_parse(&turn->frame, &turn->device, turn->raw) ? READY : DECLINED;
}

/* Return the frame's hop if it leads to another host and need not be routed again, or else NULL. */
static Object find_hop(const struct turn *turn)
{
    Object hops = lookup(GET(turn->relay, hops), GET(turn->program, id));
    Object hop = hops ? lookup(hops, bytes_of(turn->frame.key.data, turn->frame.key.size)) : NULL;
    if (!hop || GET(hop, rewrite) != Py_None)
        return NULL;
    Object peer = GET(hop, to);
    if ((Object)Py_TYPE(peer) != GET(turn->relay, peer_type))
        return NULL;
    bool is_current;
    if (IS(peer, row) || IS(peer, host))
        is_current = GET_INT(peer, version) == relay_table_version(turn->relay);
    else if (turn->frame.segment && IS(peer, is_egress_gateway))
        is_current = GET_INT(GET(hop, flow), checked_version) == relay_table_version(turn->relay);
    else
        is_current = !IS(peer, provisional);
    return is_current && !IS(peer, failing) ? hop : NULL;
}

static bool parse_address(union relay_address *parsed, Object address)
{
    const char *text = PyUnicode_AsUTF8AndSize(item(address, 0), NULL);
    if (!text)
        leave_scope();
    uint16_t port = htons((uint16_t)as_int(item(address, 1)));
    if (strchr(text, ':')) {
        parsed->v6 = (struct sockaddr_in6){.sin6_family = AF_INET6, .sin6_port = port};
        return inet_pton(AF_INET6, text, &parsed->v6.sin6_addr) == 1;
    }
    parsed->v4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = port};
    return inet_pton(AF_INET, text, &parsed->v4.sin_addr) == 1;
}

/* Write a length and a value at this offset, and return the offset after them. Two fields always fit. */
static size_t write_field(uint8_t header[MAX_PACKET_HEADER], size_t at, Object value)
{
    size_t size = copy_bytes(header + at + 2, (MAX_PACKET_HEADER - TAGS_AT) / 2 - 2, value);
    write16(header + at, size);
    return at + 2 + size;
}

/* Encode the stream's header as datagram.encode_header() does. */
static struct span write_header(uint8_t header[MAX_PACKET_HEADER], const struct stream *stream, uint8_t traffic_class)
{
    Object peer = stream->peer;
    Object party = GET(peer, party);
    memset(header, 0, TAGS_AT);
    header[VERSION_AT] = party == Py_None ? WITHOUT_PARTY : WITH_PARTY;
    header[KIND_AT] = (uint8_t)GET_INT(peer, kind);
    header[TRAFFIC_CLASS_AT] = traffic_class;
    copy_bytes(header + KEY_ID_AT, KEY_ID_SIZE, GET(stream->key.object, id));
    copy_bytes(header + RECEIVER_AT, EPOCH_SIZE, GET(peer, epoch));
    copy_bytes(header + SENDER_AT, EPOCH_SIZE, GET(GET(stream->relays, _sender), incarnation));
    write64(header + INSTANCE_AT, as_unsigned(GET(peer, instance)));
    copy_bytes(header + SOURCE_AT, ADDRESS_SIZE, GET(peer, source));
    copy_bytes(header + DESTINATION_AT, ADDRESS_SIZE, GET(peer, destination));
    write16(header + SOURCE_PORT_AT, as_unsigned(GET(peer, source_port)));
    write16(header + PORT_AT, as_unsigned(GET(peer, port)));
    size_t size = write_field(header, TAGS_AT, C_CALL(GET(stream->relay, encode_tags), GET(peer, tags)));
    if (party != Py_None)
        size = write_field(header, size, C_CALL(GET(stream->relay, encode_party), party));
    return (struct span){header, size};
}

/* Send `count` packets in one system call, or one by one if the route refuses batches. */
static void send_packets(struct stream *stream, uint8_t *data, size_t size, size_t count)
{
    uint16_t segment = (uint16_t)stream->batch.segment;
    union {
        char space[CMSG_SPACE(sizeof segment)];
        struct cmsghdr header;
    } control = {0};
    control.header =
        (struct cmsghdr){.cmsg_len = CMSG_LEN(sizeof segment), .cmsg_level = IPPROTO_UDP, .cmsg_type = UDP_SEGMENT};
    memcpy(CMSG_DATA(&control.header), &segment, sizeof segment);
    struct msghdr message = {
        .msg_name = &stream->address,
        .msg_namelen = sizeof stream->address,
        .msg_iov = &(struct iovec){data, size},
        .msg_iovlen = 1,
        .msg_control = &control,
        .msg_controllen = count > 1 ? sizeof control : 0,
    };
    if (sendmsg(stream->fd, &message, MSG_DONTWAIT) >= 0) {
        if (count > 1)
            add_to_counter(stream->relay, UDP_BATCHED, count);
    } else if (errno == EAGAIN || errno == ENOBUFS) {
        add_to_counter(stream->relay, UDP_DROPPED, count);
    } else if (count > 1 && (errno == EINVAL || errno == EMSGSIZE || errno == EIO)) {
        for (size_t at = 0; at < size; at += segment)
            send_packets(stream, data + at, smaller(segment, size - at), 1);
    }
}

/* Give the waiting packets their counters and MACs, and send them. */
static void flush(void *argument)
{
    struct stream *stream = argument;
    struct batch *batch = &stream->batch;
    Object epoch = GET(stream->peer, epoch);
    uint64_t counter = as_unsigned(keep(PyObject_GetItem(stream->counters, epoch)));
    store(stream->counters, epoch, unsigned_integer(counter + batch->count));
    for (size_t at = 0; at < batch->size; at += batch->segment) {
        uint8_t *packet = batch->data + at;
        size_t size = smaller(batch->segment, batch->size - at);
        write64(packet + COUNTER_AT, ++counter);
        packet_mac(packet + PROOF_AT, &stream->key, (struct span){packet, size});
    }
    send_packets(stream, batch->data, batch->size, batch->count);
    *batch = (struct batch){.data = batch->data};
}

static void add_packet(struct stream *stream, uint8_t part, const uint8_t *payload, size_t size)
{
    struct batch *batch = &stream->batch;
    if (batch->count && (batch->segment > stream->max_part || !batch_has_room(batch, stream->header.size + size)))
        scoped(flush, stream);
    uint8_t *packet = batch->data + batch->size;
    batch_add(batch, stream->header, (struct span){payload, size});
    packet[KIND_AT] |= part;
}

/* Add a datagram, whole or in two parts, as parts.split() decides. */
static void add_datagram(struct stream *stream, const uint8_t *payload, size_t size)
{
    size_t packet_size = stream->header.size + size;
    /* This precedes the stream's first part, so a probe cannot take the counter between two parts. */
    if (packet_size > SAFE_SIZE && !stream->knows_path) {
        Object path = METHOD(stream->relays, path_to, stream->peer);
        stream->max_whole = as_unsigned(item(path, PathLimit_confirmed));
        stream->max_part = as_unsigned(item(path, PathLimit_allowed));
        stream->knows_path = true;
    }
    size_t half = size / 2;
    if (packet_size > MAX_BATCH_BYTES || (packet_size > stream->max_whole && packet_size - half <= stream->max_part)) {
        add_packet(stream, FIRST, payload, half);
        add_packet(stream, REST, payload + half, size - half);
    } else {
        add_packet(stream, WHOLE, payload, size);
    }
    stream->datagrams++;
}

/* Add the datagrams of the current frame, and of the following ones with the same key and traffic class. */
static void add_frames(struct stream *stream, struct turn *turn)
{
    const struct frame *frame = &turn->frame;
    uint8_t key_copy[MAX_KEY_SIZE];
    struct span key = {memcpy(key_copy, frame->key.data, frame->key.size), frame->key.size};
    uint8_t traffic_class = frame->traffic_class;
    while (turn->state == READY && spans_equal(frame->key, key) && frame->traffic_class == traffic_class) {
        size_t step = frame->segment ? frame->segment : frame->payload.size;
        size_t at = 0;
        do { /* an empty payload is a datagram too */
            add_datagram(stream, frame->payload.data + at, smaller(step, frame->payload.size - at));
            turn->budget--;
            at += step;
        } while (at < frame->payload.size);
        read_frame(turn);
    }
}

/* Prepare to send to a peer. Return false if Python must, as for the first datagram to its relay. */
static bool open_stream(struct stream *stream, const struct turn *turn, Object peer)
{
    Object ring = GET(turn->relays, _ring);
    int fd = (int)GET_INT(turn->relays, _fd);
    if (ring == Py_None || fd < 0)
        return false;
    *stream = (struct stream){
        .relay = turn->relay,
        .relays = turn->relays,
        .peer = peer,
        .key = mac_key_of(GET(ring, first)),
        .counters = GET(GET(turn->relays, _sender), _counters),
        .fd = fd,
        .max_whole = SAFE_SIZE,
        .max_part = SAFE_SIZE,
        .batch.data = batch_buffer,
    };
    return contains(stream->counters, GET(peer, epoch)) && parse_address(&stream->address, GET(peer, address));
}

static void send_stream(void *argument)
{
    struct turn *turn = argument;
    struct stream stream;
    uint8_t header[MAX_PACKET_HEADER];
    Object hop = find_hop(turn);
    if (!hop || !open_stream(&stream, turn, GET(hop, to))) {
        turn->state = DECLINED;
        return;
    }
    stream.header = write_header(header, &stream, turn->frame.traffic_class);
    add_frames(&stream, turn);
    SET(GET(hop, flow), last_seen, keep(PyFloat_FromDouble(now())));
    add_to_counter(turn->relay, UDP_SENT, stream.datagrams);
    add_to_counter(turn->relay, CORE_DATAGRAMS, stream.datagrams);
    flush(&stream);
}

/* Forward about `budget` datagrams. Return 0 if that ends the turn, or the budget with which Python must continue. */
long datagrams_send(Object relay, Object queue, long budget)
{
    Object program = GET(queue, _program);
    if (!IS(program, sends_to_hosts) || IS(program, offload_deadline))
        return budget;
    struct turn turn = {
        .relay = relay,
        .relays = GET(relay, relays),
        .program = program,
        .queue = queue,
        .backlog = GET(queue, frames),
        .device = device_of(relay, program),
        .budget = budget,
    };
    read_frame(&turn);
    while (turn.state == READY)
        scoped(send_stream, &turn);
    if (turn.state == DECLINED) {
        METHOD(queue, put_back, bytes_of(turn.raw.data, turn.raw.size));
        SET(program, sends_to_hosts, Py_False);
    }
    if (turn.state == DECLINED || turn.state == DEVICE_FAILED)
        return turn.budget;
    if (turn.frames_read > 1 || (budget > 1 && turn.state == BUDGET_USED))
        METHOD(queue, on_burst, unsigned_integer(turn.raw.size), boolean(turn.state == DRAINED));
    return 0;
}
