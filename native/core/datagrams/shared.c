/* What both directions need: counters, the table's version, and batches. */
#include "datagrams.h"

void add_to_counter(Object relay, enum relay_counter counter, size_t amount)
{
    words_of(GET(relay, counter_values))[as_int(item(GET(relay, counter_indexes), counter))] += amount;
}

long relay_table_version(Object relay)
{
    Object reading = C_CALL(GET(relay, begin_reading));
    Object version = C_METHOD(reading, id);
    C_METHOD(reading, abort);
    return as_int(version);
}

struct span span_of(Object bytes)
{
    struct span span;
    span.data = (const uint8_t *)as_bytes(bytes, &span.size);
    return span;
}

bool spans_equal(struct span one, struct span other)
{
    return one.size == other.size && !memcmp(one.data, other.data, one.size);
}

/* Return whether an item of this size can join those that are in the batch, as udp_offload.group() decides. */
bool batch_has_room(const struct batch *batch, size_t size)
{
    bool ends_short = batch->size != batch->count * batch->segment;
    bool is_full = batch->count == MAX_BATCH_COUNT || batch->size + batch->segment > MAX_BATCH_BYTES;
    return size && size <= batch->segment && !ends_short && !is_full;
}

/* Append one item, which is given in two pieces. */
void batch_add(struct batch *batch, struct span start, struct span end)
{
    size_t size = start.size + end.size;
    if (batch->size + size > MAX_BATCH_BYTES)
        raise_overflow("bytes in a batch");
    memcpy(batch->data + batch->size, start.data, start.size);
    memcpy(batch->data + batch->size + start.size, end.data, end.size);
    if (!batch->count)
        batch->segment = size;
    batch->size += size;
    batch->count++;
}
