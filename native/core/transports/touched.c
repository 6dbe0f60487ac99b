/* Tracks the options that programs set before connect(), as TrappedProgram.touch() and trap/recovery/touched_log.py do.
 */
#include "transports.h"

/* Python copies the options of a socket that has more than this many, and reads up to this many bytes of each. */
enum { MAX_COPIED = 16, MAX_VALUE_SIZE = 64 };

/* The record of trap/recovery/touched_log.py, behind the length of linux/record_log.py. */
struct __attribute__((packed)) entry {
    uint32_t length, program;
    uint64_t cookie;
    int32_t level, name;
};

/* Append to the log. Return false if Python must write a new file first. */
static bool append(Object log, struct entry entry)
{
    if (log == Py_None || GET(log, _map) == Py_None)
        return false;
    Object file = GET(log, _map);
    long start = GET_INT(log, _end), end = start + (long)sizeof entry;
    if (end > length(file))
        return false;
    char *place = (char *)words_of(file) + start;
    size_t head = sizeof entry.length;
    memcpy(place + head, (char *)&entry + head, sizeof entry - head);
    __atomic_signal_fence(__ATOMIC_RELEASE); /* the length comes last, so that no reader sees part of a record */
    memcpy(place, &entry, head);
    SET(log, _end, integer(end));
    return true;
}

/* Remember that an option of TCP's level was set on an unconnected socket. */
void touched_add(Object program, Object cookie, int name)
{
    struct entry entry = {
        .length = sizeof entry - sizeof entry.length,
        .program = (uint32_t)GET_INT(program, number),
        .cookie = as_unsigned(cookie),
        .level = IPPROTO_TCP,
        .name = name,
    };
    if (!append(GET(program, touched_log), entry)) {
        METHOD(program, touch, cookie, integer(IPPROTO_TCP), integer(name));
        return;
    }
    Object touched = GET(program, touched), options = lookup(touched, cookie);
    if (!options)
        no_exception(PyObject_SetItem(touched, cookie, options = keep(PySet_New(NULL))));
    no_exception(PySet_Add(options, TUPLE(integer(IPPROTO_TCP), integer(name))));
    if (length(touched) > as_int(SUPPORT(MAX_TRACKED_SOCKETS))) {
        C_METHOD(touched, popitem, Py_False);
        count(OPTIONS_EVICTED);
    }
}

static bool are_all_of_tcp(Object keys)
{
    for (Py_ssize_t at = 0; at < length(keys); at++)
        if (as_int(item(item(keys, at), 0)) != IPPROTO_TCP)
            return false;
    return true;
}

static bool can_read(Object keys) { return length(keys) <= MAX_COPIED && are_all_of_tcp(keys); }

/* Return the values of these options of TCP's level, as read_options() does. */
static Object read_tcp_options(int sock, Object keys)
{
    Object options = keep(PyDict_New());
    for (Py_ssize_t at = 0; at < length(keys); at++) {
        Object key = item(keys, at);
        char value[MAX_VALUE_SIZE];
        socklen_t size = sizeof value;
        if (!getsockopt(sock, IPPROTO_TCP, (int)as_int(item(key, 1)), value, &size))
            store(options, key, bytes_of(value, size < sizeof value ? size : sizeof value));
    }
    return options;
}

/* Return the values of the options that the caller has set on its socket, or NULL if it has set none. */
Object touched_read(const struct attempt *attempt)
{
    if (!attempt->touched)
        return NULL;
    Object keys = keep(PySequence_List(attempt->touched));
    return can_read(keys) ? read_tcp_options(attempt->sock, keys) : PYTHON(read_touched, keys, integer(attempt->sock));
}

/* Apply the result of touched_read() to a socket of the host, as sockets.copy_to_remote() does. */
void touched_apply_to_remote(Object options, int ours)
{
    Object option, value;
    for (Py_ssize_t at = 0; options && PyDict_Next(options, &at, &option, &value);) {
        size_t size;
        const char *data = as_bytes(value, &size);
        if (!contains(SUPPORT(NOT_COPIED), option))
            option_apply(ours, option, data, (socklen_t)size);
    }
}

/* Copy the options of the caller's socket to its Unix replacement, and return those that must be emulated. */
Object touched_copy_to_unix(const struct attempt *attempt, int ours)
{
    Object program = attempt->call->program, keys = keep(PySequence_List(attempt->touched));
    if (!can_read(keys))
        return PYTHON(unix_options, program, attempt->cookie, integer(attempt->sock), integer(ours));
    Object options = read_tcp_options(attempt->sock, keys);
    discard(options, TUPLE(integer(IPPROTO_TCP), integer(TCP_QUICKACK)));
    discard(GET(program, touched), attempt->cookie);
    return options;
}
