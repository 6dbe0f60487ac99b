/* Parses and builds the frames of programs' devices (linux/network/device.py), for plain UDP only. */
#include "datagrams.h"

#include <sys/ioctl.h>
#include <sys/uio.h>

enum { IPV4_SIZE = 20, IPV6_SIZE = 40, UDP_SIZE = 8, PORTS_SIZE = 4, ETHERNET_ADDRESS_SIZE = 6 };
enum { V4_LENGTH_AT = 2, V4_FRAGMENT_AT = 6, V4_TTL_AT = 8, V4_PROTOCOL_AT = 9, V4_SUM_AT = 10, V4_SOURCE_AT = 12 };
enum { V6_LENGTH_AT = 4, V6_PROTOCOL_AT = 6, V6_HOP_LIMIT_AT = 7, V6_SOURCE_AT = 8 };
enum { UDP_PORT_AT = 2, UDP_LENGTH_AT = 4, UDP_SUM_AT = 6 };
enum { V4_WITHOUT_OPTIONS = 0x45, FRAGMENT_BITS = 0x3FFF, HOP_LIMIT = 64 };

/* The virtio-net header, as in linux/network/vnet.py. */
enum { NEEDS_CHECKSUM = 1, GSO_UDP_L4 = 5, MAX_SEGMENTS = 128 };
struct vnet_header {
    uint8_t flags, gso_type;
    uint16_t headers_size, segment, checksum_start, checksum_offset;
};

/* Read or write without waiting, even if the device's user has cleared O_NONBLOCK, as linux/events/nonblocking.py does.
 */
static ssize_t transfer(long call, int fd, void *data, size_t size)
{
    enum { NOWAIT = 8 }; /* RWF_NOWAIT */
    static bool has_nowait = true;
    struct iovec part = {data, size};
    if (has_nowait) {
        ssize_t result = syscall(call, fd, &part, 1, -1L, 0L, NOWAIT);
        if (result >= 0 || errno != EOPNOTSUPP)
            return result;
        has_nowait = false;
    }
    ioctl(fd, FIONBIO, &(int){1});
    return syscall(call, fd, &part, 1, -1L, 0L, 0);
}

ssize_t device_read(const struct device *device, void *to, size_t size)
{
    return transfer(SYS_preadv2, device->fd, to, size);
}

static ssize_t device_write(const struct device *device, void *from, size_t size)
{
    return transfer(SYS_pwritev2, device->fd, from, size);
}

struct device device_of(Object relay, Object program)
{
    Object format = keep(PyObject_GetItem(GET(relay, frame_formats), GET(program, kind)));
    return (struct device){
        .fd = (int)GET_INT(program, fd),
        .vnet_size = is_true(item(format, FrameFormat_has_vnet_header)) ? sizeof(struct vnet_header) : 0,
        .link_size = (size_t)as_int(item(format, FrameFormat_link_size)),
    };
}

/* Fill in the key and the traffic class, and return the size of the IP header. Return 0 unless UDP follows it. */
static size_t parse_ip(struct frame *frame, const uint8_t *ip, size_t size)
{
    if (size >= IPV4_SIZE + UDP_SIZE && ip[0] == V4_WITHOUT_OPTIONS) {
        frame->key = (struct span){ip + V4_SOURCE_AT, IPV4_SIZE - V4_SOURCE_AT + PORTS_SIZE};
        frame->traffic_class = ip[1];
        bool is_whole = read16(ip + V4_LENGTH_AT) == size && !(read16(ip + V4_FRAGMENT_AT) & FRAGMENT_BITS);
        return is_whole && ip[V4_PROTOCOL_AT] == IPPROTO_UDP ? IPV4_SIZE : 0;
    }
    if (size >= IPV6_SIZE + UDP_SIZE && ip[0] >> 4 == 6) {
        frame->key = (struct span){ip + V6_SOURCE_AT, IPV6_SIZE - V6_SOURCE_AT + PORTS_SIZE};
        frame->traffic_class = (uint8_t)(read16(ip) >> 4);
        return read16(ip + V6_LENGTH_AT) == size - IPV6_SIZE && ip[V6_PROTOCOL_AT] == IPPROTO_UDP ? IPV6_SIZE : 0;
    }
    return 0;
}

/* Return false unless the frame is a UDP datagram or batch without options, all of whose lengths agree. */
bool frame_parse(struct frame *frame, const struct device *device, struct span raw)
{
    size_t ip_at = device->vnet_size + device->link_size;
    size_t ip_size = raw.size < ip_at ? 0 : parse_ip(frame, raw.data + ip_at, raw.size - ip_at);
    size_t udp_at = ip_at + ip_size;
    if (!ip_size || read16(raw.data + udp_at + UDP_LENGTH_AT) != raw.size - udp_at)
        return false;
    frame->payload = (struct span){raw.data + udp_at + UDP_SIZE, raw.size - udp_at - UDP_SIZE};
    frame->segment = 0;

    struct vnet_header vnet = {0};
    memcpy(&vnet, raw.data, device->vnet_size);
    if (!(vnet.flags & NEEDS_CHECKSUM))
        return true;
    if (vnet.checksum_start != device->link_size + ip_size || vnet.checksum_offset != UDP_SUM_AT)
        return false;
    if (vnet.gso_type != GSO_UDP_L4)
        return true;
    frame->segment = vnet.segment;
    return frame->payload.size && frame->payload.size <= MAX_SEGMENTS * frame->segment;
}

/* Add the data's 16-bit words to `sum`, in ones' complement (RFC 1071). */
static uint16_t add_words(size_t sum, const uint8_t *data, size_t size)
{
    for (size_t at = 0; at + 1 < size; at += 2)
        sum += read16(data + at);
    if (size % 2)
        sum += (size_t)data[size - 1] << 8;
    while (sum >> 16)
        sum = (sum & 0xFFFF) + (sum >> 16);
    return (uint16_t)sum;
}

/* Write the UDP header at `udp` and the IP header before it, and return the latter's size. The checksum is deferred. */
static size_t write_headers(uint8_t *udp, size_t udp_length, Object four_tuple, uint8_t traffic_class)
{
    Object source = item(four_tuple, FourTuple_source);
    bool is_v4 = span_of(source).size == sizeof(struct in_addr);
    size_t address_size = is_v4 ? sizeof(struct in_addr) : sizeof(struct in6_addr);
    size_t ip_size = is_v4 ? IPV4_SIZE : IPV6_SIZE;
    uint8_t *ip = memset(udp - ip_size, 0, ip_size);
    uint8_t *addresses = udp - 2 * address_size;
    copy_bytes(addresses, address_size, source);
    copy_bytes(addresses + address_size, address_size, item(four_tuple, FourTuple_destination));
    if (is_v4) {
        write16(ip, V4_WITHOUT_OPTIONS << 8 | traffic_class);
        write16(ip + V4_LENGTH_AT, IPV4_SIZE + udp_length);
        ip[V4_TTL_AT] = HOP_LIMIT;
        ip[V4_PROTOCOL_AT] = IPPROTO_UDP;
        write16(ip + V4_SUM_AT, (uint16_t)~add_words(0, ip, IPV4_SIZE));
    } else {
        write16(ip, 6 << 12 | (size_t)traffic_class << 4);
        write16(ip + V6_LENGTH_AT, udp_length);
        ip[V6_PROTOCOL_AT] = IPPROTO_UDP;
        ip[V6_HOP_LIMIT_AT] = HOP_LIMIT;
    }
    write16(udp, as_unsigned(item(four_tuple, FourTuple_source_port)));
    write16(udp + UDP_PORT_AT, as_unsigned(item(four_tuple, FourTuple_port)));
    write16(udp + UDP_LENGTH_AT, udp_length);
    write16(udp + UDP_SUM_AT, add_words(IPPROTO_UDP + udp_length, addresses, 2 * address_size));
    return ip_size;
}

/* Complete a deferred checksum as batches.segment() does. IPv4 needs none, and 0 means that there is none. */
static void finish_checksum(uint8_t *udp, size_t udp_length, bool is_v4)
{
    uint16_t checksum = is_v4 ? 0 : (uint16_t)~add_words(0, udp, udp_length);
    write16(udp + UDP_SUM_AT, checksum || is_v4 ? checksum : 0xFFFF);
}

/* Write the packet at `ip` to the program's device. Return false if that refuses batches. */
static bool write_frame(Object relay, Object program, uint8_t *ip, size_t ip_size, size_t size, size_t segment)
{
    struct device device = device_of(relay, program);
    uint8_t *link = ip - device.link_size;
    if (device.link_size) {
        copy_bytes(link, device.link_size, item(GET(relay, link_headers), ip_size == IPV6_SIZE));
        copy_bytes(link, ETHERNET_ADDRESS_SIZE, GET(program, mac));
    }
    struct vnet_header vnet = {
        .flags = NEEDS_CHECKSUM,
        .gso_type = segment ? GSO_UDP_L4 : 0,
        .headers_size = (uint16_t)(segment ? device.link_size + ip_size + UDP_SIZE : 0),
        .segment = (uint16_t)segment,
        .checksum_start = (uint16_t)(device.link_size + ip_size),
        .checksum_offset = UDP_SUM_AT,
    };
    uint8_t *start = memcpy(link - device.vnet_size, &vnet, device.vnet_size);
    if (!device.vnet_size)
        finish_checksum(ip + ip_size, size - ip_size, ip_size == IPV4_SIZE);
    /* Any other error means that the device is full or down, and drops the packet. */
    return device_write(&device, start, device.vnet_size + device.link_size + size) >= 0 || errno != EINVAL || !segment;
}

/* Deliver a batch of payloads to the hop's program. MAX_FRAME_HEADERS bytes before the batch are overwritten. */
void frame_deliver(Object relay, Object hop, const struct batch *batch, uint8_t traffic_class)
{
    Object program = GET(hop, to);
    uint8_t *udp = batch->data - UDP_SIZE;
    size_t ip_size = write_headers(udp, UDP_SIZE + batch->size, GET(hop, rewrite), traffic_class);
    size_t size = ip_size + UDP_SIZE + batch->size;
    size_t segment = batch->count > 1 ? batch->segment : 0;
    bool needs_fragments = ip_size + UDP_SIZE + batch->segment > (size_t)GET_INT(program, mtu);
    bool may_need_other_device = IS(program, further_macs) || IS(GET(hop, flow), within_vip);
    if (needs_fragments || may_need_other_device || !write_frame(relay, program, udp - ip_size, ip_size, size, segment))
        METHOD(relay, write, program, bytes_of(udp - ip_size, size), unsigned_integer(segment));
}
