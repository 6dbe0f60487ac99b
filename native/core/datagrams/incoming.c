/* Reads the packets of other hosts, and delivers those that repeat a header which Python has admitted to their hop.
 *
 * No header is parsed here. A packet must also have the primary key's MAC, and a counter above all earlier ones of its
 * sender. Python gets every other packet, in its place in the order.
 */
#include "datagrams.h"

/* A turn reads until it has this many packets. Its last read may add a whole batch. */
enum { PACKETS_PER_TURN = 64, MAX_READ = 1 << 16 };
/* The counters in a word of a replay window, as in peer/header/window.py. */
enum { WORD_BITS = 64 };

static uint8_t read_buffer[3 * MAX_READ];
static uint8_t frame_buffer[MAX_FRAME_HEADERS + MAX_BATCH_BYTES];

/* The result of one read: packets of `segment` bytes, of which the last may be shorter. */
struct message {
    struct span data;
    size_t segment;
    union relay_address source;
};

/* The position of a packet. */
struct cursor {
    const struct message *message;
    size_t offset;
};

struct turn {
    Object relay, relays;
    long version;
    struct cursor next;
    const struct message *end;
};

/* Consecutive datagrams of one conversation. `header` and `source` are those that Python has admitted. */
struct stream {
    struct turn *turn;
    Object hop, window;
    struct mac_key key;
    struct span header, source;
    uint64_t *window_words;
    size_t ring_words, max_segment;
    uint8_t traffic_class;
    struct batch batch;
};

static struct span packet_at(struct cursor at)
{
    struct span data = at.message->data;
    return (struct span){data.data + at.offset, smaller(at.message->segment, data.size - at.offset)};
}

static struct span source_at(struct cursor at)
{
    return (struct span){(const uint8_t *)&at.message->source, sizeof at.message->source};
}

static struct cursor after(struct cursor at)
{
    at.offset += at.message->segment;
    return at.offset < at.message->data.size ? at : (struct cursor){at.message + 1, 0};
}

static uint64_t counter_of(struct span packet)
{
    uint64_t counter;
    memcpy(&counter, packet.data + COUNTER_AT, sizeof counter);
    return be64toh(counter);
}

static bool read_message(int fd, struct message *message, uint8_t *buffer)
{
    int segment = 0;
    union {
        char space[CMSG_SPACE(sizeof segment)];
        struct cmsghdr aligned;
    } control;
    struct msghdr header = {
        .msg_name = memset(&message->source, 0, sizeof message->source),
        .msg_namelen = sizeof message->source,
        .msg_iov = &(struct iovec){buffer, MAX_READ},
        .msg_iovlen = 1,
        .msg_control = &control,
        .msg_controllen = sizeof control,
    };
    ssize_t size = recvmsg(fd, &header, MSG_DONTWAIT);
    if (size < 0)
        return false;
    struct cmsghdr *option = CMSG_FIRSTHDR(&header);
    if (option && option->cmsg_level == IPPROTO_UDP && option->cmsg_type == UDP_GRO)
        memcpy(&segment, CMSG_DATA(option), sizeof segment);
    message->data = (struct span){buffer, (size_t)size};
    message->segment = segment > 0 ? (size_t)segment : MAX_READ;
    return true;
}

/* Read the packets of one turn, and return the number of messages. */
static size_t read_messages(int fd, struct message messages[PACKETS_PER_TURN])
{
    size_t count = 0, packets = 0, used = 0;
    while (packets < PACKETS_PER_TURN && used + MAX_READ <= sizeof read_buffer) {
        struct message *message = &messages[count];
        if (!read_message(fd, message, read_buffer + used))
            break;
        count++;
        used += message->data.size;
        packets += message->data.size ? 1 + (message->data.size - 1) / message->segment : 1;
    }
    return count;
}

/* Look up the key of remote_conversations._key_of(), for a client from the outside or any other sender. */
static Object lookup_hop(Object hops, struct span packet, bool is_from_outside)
{
    static const char origin[] = "outside";
    uint8_t key[EPOCH_SIZE + sizeof origin + TAGS_AT - SOURCE_AT];
    uint8_t *end = mempcpy(key, packet.data + SENDER_AT, EPOCH_SIZE);
    if (is_from_outside)
        end = mempcpy(end, origin, strlen(origin));
    end = mempcpy(end, packet.data + SOURCE_AT, TAGS_AT - SOURCE_AT);
    return lookup(hops, bytes_of(key, (size_t)(end - key)));
}

/* Return the hop to which the next packet seems to belong, or NULL. Nothing is verified yet. */
static Object find_hop(const struct turn *turn)
{
    struct span packet = packet_at(turn->next);
    Object hops = lookup(GET(turn->relay, hops), GET(turn->relay, remote_owner));
    if (!hops || packet.size < TAGS_AT)
        return NULL;
    Object hop = lookup_hop(hops, packet, false);
    return hop ? hop : lookup_hop(hops, packet, true);
}

/* Prepare to deliver along a hop. Return false unless it has an admitted header, and nothing has changed since. */
static bool open_stream(struct stream *stream, struct turn *turn, Object hop)
{
    Object admitted = GET(hop, admitted);
    Object ring = GET(turn->relays, _ring);
    Object flow = GET(hop, flow);
    if (admitted == Py_None || ring == Py_None || as_int(item(admitted, AdmittedHeader_version)) != turn->version)
        return false;
    if (item(admitted, AdmittedHeader_address) != GET(GET(flow, peer), address))
        return false;
    Object key = GET(ring, first);
    Object epoch = GET(GET(turn->relays, _sender), incarnation);
    struct span header = span_of(item(admitted, AdmittedHeader_header));
    if (!spans_equal(span_of(GET(key, id)), (struct span){header.data + KEY_ID_AT, KEY_ID_SIZE}) ||
        !spans_equal(span_of(epoch), (struct span){header.data + RECEIVER_AT, EPOCH_SIZE}))
        return false;
    Object window = lookup(GET(GET(turn->relays, _windows), _by_sender), bytes_of(header.data + SENDER_AT, EPOCH_SIZE));
    if (!window || (IS(flow, within_vip) && is_true(METHOD(hop, has_lost_receiver))))
        return false;
    Object words = GET(window, _words);
    *stream = (struct stream){
        .turn = turn,
        .hop = hop,
        .key = mac_key_of(key),
        .window = window,
        .header = header,
        .source = span_of(item(admitted, AdmittedHeader_source)),
        .window_words = words_of(words),
        .ring_words = (size_t)length(words) - 1,
        .max_segment = (size_t)GET_INT(GET(hop, to), max_segment),
        .traffic_class = packet_at(turn->next).data[TRAFFIC_CLASS_AT],
        .batch.data = frame_buffer + MAX_FRAME_HEADERS,
    };
    return true;
}

/* Return whether there is a packet at this position that has the stream's source and header, and is this part. */
static bool repeats_header(const struct stream *stream, struct cursor at, uint8_t part)
{
    if (at.message == stream->turn->end || !spans_equal(source_at(at), stream->source))
        return false;
    struct span packet = packet_at(at);
    const uint8_t *header = stream->header.data;
    return packet.size >= stream->header.size && packet.data[VERSION_AT] == header[VERSION_AT] &&
           packet.data[KIND_AT] == ((header[KIND_AT] & ~(FIRST | REST)) | part) &&
           packet.data[TRAFFIC_CLASS_AT] == stream->traffic_class &&
           !memcmp(packet.data + KEY_ID_AT, header + KEY_ID_AT, KEY_ID_SIZE) &&
           !memcmp(packet.data + RECEIVER_AT, header + RECEIVER_AT, 2 * EPOCH_SIZE) &&
           !memcmp(packet.data + INSTANCE_AT, header + INSTANCE_AT, stream->header.size - INSTANCE_AT);
}

static bool is_new_and_authentic(const struct stream *stream, struct span packet)
{
    uint8_t mac[MAC_SIZE];
    if (counter_of(packet) <= stream->window_words[0])
        return false;
    packet_mac(mac, &stream->key, packet);
    return macs_equal(mac, packet.data + PROOF_AT);
}

/* Record a counter above the highest. Only Python moves the window on to another word. */
static void record_counter(const struct stream *stream, uint64_t counter)
{
    uint64_t *words = stream->window_words;
    if (counter / WORD_BITS != words[0] / WORD_BITS) {
        METHOD(stream->window, add, unsigned_integer(counter));
        return;
    }
    words[0] = counter;
    words[1 + counter / WORD_BITS % stream->ring_words] |= (uint64_t)1 << counter % WORD_BITS;
}

static void flush(void *argument)
{
    struct stream *stream = argument;
    Object relay = stream->turn->relay;
    SET(GET(stream->hop, flow), last_seen, keep(PyFloat_FromDouble(now())));
    add_to_counter(relay, UDP_ARRIVED, stream->batch.count);
    add_to_counter(relay, DELIVERED, stream->batch.count);
    add_to_counter(relay, CORE_DATAGRAMS, stream->batch.count);
    frame_deliver(relay, stream->hop, &stream->batch, stream->traffic_class);
    stream->batch = (struct batch){.data = stream->batch.data};
}

static struct span payload_of(const struct stream *stream, struct span packet)
{
    return (struct span){packet.data + stream->header.size, packet.size - stream->header.size};
}

static void add_payload(struct stream *stream, struct span start, struct span end)
{
    struct batch *batch = &stream->batch;
    if (batch->count && (batch->segment > stream->max_segment || !batch_has_room(batch, start.size + end.size)))
        scoped(flush, stream);
    batch_add(batch, start, end);
}

/* Take the next packet if it is a whole datagram of the stream. */
static bool take_whole(struct stream *stream)
{
    struct cursor at = stream->turn->next;
    if (!repeats_header(stream, at, WHOLE) || !is_new_and_authentic(stream, packet_at(at)))
        return false;
    struct span packet = packet_at(at);
    record_counter(stream, counter_of(packet));
    add_payload(stream, payload_of(stream, packet), (struct span){packet.data, 0});
    stream->turn->next = after(at);
    return true;
}

/* Take the next two packets if they are the parts of a datagram of the stream. */
static bool take_parts(struct stream *stream)
{
    struct cursor at = stream->turn->next;
    if (!repeats_header(stream, at, FIRST) || !repeats_header(stream, after(at), REST))
        return false;
    struct span first = packet_at(at);
    struct span rest = packet_at(after(at));
    if (counter_of(rest) != counter_of(first) + 1 || first.size + rest.size > MAX_BATCH_BYTES)
        return false;
    if (!is_new_and_authentic(stream, first) || !is_new_and_authentic(stream, rest))
        return false;
    record_counter(stream, counter_of(first));
    record_counter(stream, counter_of(rest));
    add_payload(stream, payload_of(stream, first), payload_of(stream, rest));
    stream->turn->next = after(after(at));
    return true;
}

/* Return an address as Python's sockets do: its text and its port. */
static Object address_object(const union relay_address *address)
{
    char text[INET6_ADDRSTRLEN];
    bool is_v4 = address->any.sa_family == AF_INET;
    if (is_v4)
        inet_ntop(AF_INET, &address->v4.sin_addr, text, sizeof text);
    else
        inet_ntop(AF_INET6, &address->v6.sin6_addr, text, sizeof text);
    return TUPLE(keep(PyUnicode_FromString(text)),
                 integer(ntohs(is_v4 ? address->v4.sin_port : address->v6.sin6_port)));
}

/* Give the next packet to Python. A conversation's first is not admitted, because many have no second. */
static void decline(struct turn *turn, bool has_hop)
{
    struct span packet = packet_at(turn->next);
    struct span source = source_at(turn->next);
    Object data = bytes_of(packet.data, packet.size);
    Object address = address_object(&turn->next.message->source);
    if (has_hop)
        METHOD(turn->relay, admit, data, address, bytes_of(source.data, source.size), integer(turn->version));
    else
        METHOD(turn->relays, receive, data, address);
    turn->next = after(turn->next);
}

/* Handle at least one packet. The limit on datagrams bounds the objects in this scope. */
static void receive_stream(void *argument)
{
    struct turn *turn = argument;
    struct stream stream;
    size_t taken = 0;
    Object hop = find_hop(turn);
    if (hop && open_stream(&stream, turn, hop))
        while (taken < MAX_BATCH_COUNT && (take_whole(&stream) || take_parts(&stream)))
            taken++;
    if (taken)
        flush(&stream);
    else
        decline(turn, hop != NULL);
}

/* Handle the packets of one turn, and return how many reads they took. */
size_t datagrams_receive(Object relay)
{
    struct message messages[PACKETS_PER_TURN];
    Object relays = GET(relay, relays);
    size_t count = read_messages((int)GET_INT(relays, _fd), messages);
    /* The version is read last, so that a change of the table applies to every packet that has arrived after it. */
    struct turn turn = {relay, relays, relay_table_version(relay), {messages, 0}, messages + count};
    while (turn.next.message != turn.end)
        scoped(receive_stream, &turn);
    return count;
}
