/* Records an established connection in the flow log, as the Recorder of table/telemetry/flows.py does. */
#include "transports.h"

/* The layout of the ring, as in table/telemetry/history.py. */
enum { COUNT = 0, FIRST = 3, MAX_VALUE = (1 << 28) - 1 };
enum { CACHE_BITS = 10 };

/* A cached entry of the recorder. It holds references to both objects, so their addresses cannot be reused. */
static struct entry {
    Object reach, row;
    uint64_t kind, generation, reference, *total;
} cache[1 << CACHE_BITS];

static struct {
    uint64_t *ring, *totals, *generation, records;
} recorder;

void flows_attach(void)
{
    Object flows = GET(core.worker, flows), allowed = GET(flows, allowed);
    recorder.ring = words_of(GET(allowed, words));
    recorder.records = as_unsigned(GET(allowed, _records));
    recorder.totals = words_of(GET(flows, totals));
    recorder.generation = words_of(GET(flows, generation));
}

static Object transport_of(const struct attempt *attempt)
{
    uint8_t kind = attempt->addresses.kind;
    return kind == UNIX ? NAME_unix : kind == TCP ? NAME_tcp : kind == KERNEL ? NAME_kernel : NAME_remote;
}

static const struct entry *entry_of(const struct attempt *attempt)
{
    Object reach = attempt->reach, row = attempt->row;
    uint64_t kind = attempt->addresses.kind,
             hash = ((uintptr_t)reach * 31 + (uintptr_t)row + kind) * 0x9e3779b97f4a7c15;
    struct entry *entry = &cache[hash >> (64 - CACHE_BITS)];
    if (entry->reach == reach && entry->row == row && entry->kind == kind && entry->generation == *recorder.generation)
        return entry;
    Object program = GET(attempt->call->program, number);
    Object flows = GET(core.worker, flows);
    Object found = kind == EGRESS ? METHOD(flows, _entry, GET(reach, flow))
                                  : METHOD(flows, entry_of, program, reach, row, transport_of(attempt));
    uint64_t reference = as_unsigned(GET(found, reference)), *total = recorder.totals + GET_INT(found, total);
    Py_XDECREF(entry->reach);
    Py_XDECREF(entry->row);
    *entry = (struct entry){new_reference(reach), new_reference(row), kind, *recorder.generation, reference, total};
    return entry;
}

static void record_failure(const struct attempt *attempt, int error)
{
    Object started_at = unsigned_integer(attempt->started_at);
    if (attempt->addresses.kind == EGRESS)
        PYTHON(record_egress, core.worker, attempt->reach, started_at, integer(error));
    else
        METHOD(GET(core.worker, flows), ended, GET(attempt->call->program, number), attempt->reach,
               transport_of(attempt), started_at, attempt->row, integer(error));
}

/* Record a connect() that returns `error`. Call this before answering, because the woken program may preempt us. */
void flow_record(const struct attempt *attempt, int error)
{
    if (error && error != EINPROGRESS) {
        record_failure(attempt, error);
        return;
    }
    uint64_t timestamp = since_boot(), microseconds = (timestamp - attempt->started_at) / 1000 + 1;
    if (microseconds > MAX_VALUE)
        microseconds = MAX_VALUE;
    const struct entry *entry = entry_of(attempt);
    uint64_t written = recorder.ring[COUNT], *record = recorder.ring + FIRST + written % recorder.records * 2;
    record[0] = timestamp;
    record[1] = entry->reference | microseconds;
    __atomic_store_n(&recorder.ring[COUNT], written + 1, __ATOMIC_RELEASE);
    entry->total[0] += microseconds;
    entry->total[1 + 64 - __builtin_clzll(microseconds)]++;
}
