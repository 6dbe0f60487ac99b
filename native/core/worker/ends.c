/* Registers new connection ends in SocketRecords of table/connections/ends.py, and in its mapped file, which outlives
 * the worker. */
#include "worker.h"

enum { SERVER = 1, CLOSED = 2, HIDDEN_REUSE = 64 };

struct record {
    uint64_t cookie;
    uint32_t program;
    uint8_t kind, family;
    uint16_t flags, local_port, peer_port;
    uint8_t local[16], peer[16];
    uint32_t options;
    uint16_t substitute_port;
    uint8_t unused[6];
};
_Static_assert(sizeof(struct record) == 64, "as ends._RECORD");

/* Return a record of the file. The pointer is valid until Python runs again, because Python may remap the file. */
static struct record *record_at(long slot)
{
    Py_buffer file;
    no_exception(PyObject_GetBuffer(GET(core.ends, _map), &file, PyBUF_WRITABLE));
    struct record *records = file.buf;
    size_t slots = (size_t)file.len / sizeof *records;
    PyBuffer_Release(&file);
    if ((size_t)slot >= slots)
        keep(PyErr_Format(PyExc_IndexError, "the file of ends has no slot %ld", slot));
    return records + slot;
}

/* Return the number under which table/connections/option_sets.py stores these options. Python stores a new set. */
static uint32_t number_of(Object options)
{
    if (!options || !length(options))
        return 0;
    Object sets = FINAL(GET(core.ends, _sets));
    Object number = lookup(FINAL(GET(sets, numbers)), keep(PyList_AsTuple(keep(PyDict_Items(options)))));
    return (uint32_t)as_unsigned(number ? number : METHOD(sets, number_of, options));
}

/* Make an end's slot known to the other workers, as EndIndex.add() of table/connections/end_index.py does. */
static void index_add(uint64_t cookie, long slot)
{
    Object index = FINAL(GET(core.ends, _index));
    Py_buffer file;
    no_exception(PyObject_GetBuffer(FINAL(GET(index, words)), &file, PyBUF_WRITABLE));
    uint64_t entries = (uint64_t)file.len / sizeof(uint64_t), lap = cookie / entries + 1;
    uint64_t *entry = (uint64_t *)file.buf + cookie % entries;
    PyBuffer_Release(&file);
    if (*entry >> 32 <= lap)
        *entry = lap << 32 | (uint64_t)GET_INT(index, first_location) | (uint64_t)slot;
}

/* Register an end. A client's Unix end is in progress until end_connected(), and a new worker would treat it as closed.
 */
Object end_add(Object program, Object cookie, int family, bool server, const struct connection_addresses *addresses,
               Object options)
{
    bool connected = server || addresses->kind != UNIX;
    struct name local = server ? addresses->server : addresses->client,
                peer = server ? addresses->client : addresses->server;
    Object end = instance_of(SUPPORT(SocketRecord)), number = GET(program, number), free = FINAL(GET(core.ends, _free));
    SET(end, cookie, cookie);
    SET(end, program, number);
    SET(end, kind, integer(addresses->kind));
    SET(end, family, integer(family));
    SET(end, server, boolean(server));
    SET(end, local, name_object(local));
    SET(end, peer, name_object(peer));
    SET(end, in_progress, boolean(!connected));
    SET(end, closed, Py_False);
    SET(end, options, options ? options : keep(PyDict_New()));
    SET(end, to, integer(0)); /* only Python's traces use it */
    SET(end, binding, integer(0));
    SET(end, leads_outside, Py_False);
    SET(end, substitute_port, integer(0));
    if (!length(free)) {
        SET(end, slot, integer(-1));
        METHOD(core.ends, add, end, boolean(connected)); /* grows the file */
        return end;
    }
    struct record record = {
        .cookie = as_unsigned(cookie),
        .program = (uint32_t)as_int(number),
        .kind = addresses->kind,
        .family = (uint8_t)family,
        .flags = server      ? SERVER
                 : connected ? 0
                             : CLOSED,
        .local_port = ntohs(local.port),
        .peer_port = ntohs(peer.port),
        .options = number_of(options),
    };
    memcpy(record.local, local.address, sizeof record.local);
    memcpy(record.peer, peer.address, sizeof record.peer);
    Object slot = pop_last(free);
    SET(end, slot, slot);
    store(core.ends_by_cookie, cookie, end);
    *record_at(as_int(slot)) = record;
    index_add(record.cookie, as_int(slot));
    return end;
}

void end_set_option(Object end, Object key, Object value)
{
    store(GET(end, options), key, value);
    long slot = GET_INT(end, slot);
    if (slot >= 0) {
        uint32_t number = number_of(GET(end, options));
        record_at(slot)->options = number;
    }
}

/* Set SO_REUSEADDR on an accepted TCP socket, as bound_ports.allow_rebinding() does. */
void end_allow_rebinding(Object end, int sock)
{
    if (int_option(sock, SOL_SOCKET, SO_REUSEADDR))
        return;
    set_int_option(sock, SOL_SOCKET, SO_REUSEADDR, 1);
    SET(end, binding, integer(HIDDEN_REUSE));
    long slot = GET_INT(end, slot);
    if (slot >= 0)
        record_at(slot)->flags |= HIDDEN_REUSE;
}

void end_connected(Object end)
{
    long slot = GET_INT(end, slot);
    if (slot >= 0)
        record_at(slot)->flags = 0;
}

/* Remove the end of a socket that has been closed, as SocketRecords.forget() does. */
void end_forget(Object end)
{
    Object cookie = GET(end, cookie), slot = GET(end, slot);
    if (lookup(core.ends_by_cookie, cookie) != end)
        return;
    delete(core.ends_by_cookie, cookie);
    if (as_int(slot) >= 0) {
        record_at(as_int(slot))->cookie = 0;
        no_exception(PyList_Append(FINAL(GET(core.ends, _free)), slot));
    }
}
