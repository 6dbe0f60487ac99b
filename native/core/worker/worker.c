/* Holds the Python worker's components, which every layer above reads. */
#include "worker.h"

struct core core;

void worker_attach(Object worker, Object support)
{
    /* The worker lives as long as the process, and keeps its components alive, so it is never released. */
    if (core.worker)
        keep(PyErr_Format(PyExc_RuntimeError, "the core is attached already"));
    core.worker = new_reference(worker);
    core.support = new_reference(support);
    core.events = GET(worker, events);
    core.ends = GET(worker, ends);
    core.ends_by_cookie = GET(core.ends, _by_cookie);
    core.listeners = GET(worker, listeners);
    core.listeners_by_cookie = GET(core.listeners, _by_cookie);
    core.accepting = GET(core.listeners, accepting);
    core.pending = GET(worker, pending);
    core.pending_slots = words_of(GET(core.pending, _slots));
    core.hosts = GET(worker, hosts);
    core.handshakes = GET(worker, handshakes);
    core.handshakes_epoll = (int)GET_INT(core.handshakes, fd);
    core.placeholders_epoll = (int)GET_INT(GET(worker, core_placeholders), fd);
    core.epoll = (int)as_int(C_METHOD(GET(core.events, _epoll), fileno));
    uint64_t *counters = words_of(GET(GET(worker, counters), _values));
    for (int which = 0; which < COUNTER_COUNT; which++)
        core.counters[which] = counters + as_int(item(SUPPORT(COUNTERS), which));
    copy_bytes(&core.min_timeout, sizeof core.min_timeout, SUPPORT(MIN_TIMEOUT));
    Object buffers = GET(worker, buffers);
    core.buffer_option = (int)GET_INT(buffers, option);
    core.buffer_size = (int)GET_INT(core.support, SEND_BUFFER);
    core.pass_rights = IS(buffers, pass_rights);
    core.placeholder_fd = (int)GET_INT(core.events, _placeholder);
    Object reader = GET(worker, epoll_reader);
    core.epoll_reader = reader == Py_None ? -1 : (int)GET_INT(reader, fd);
    core.pid = getpid();
    core.uid = geteuid();
    core.gid = getegid();
}

/* Run `body`. If it raises, log the exception and return false, as Events.guard() does. */
bool guarded(void (*body)(void *), void *argument)
{
    if (in_scope(body, argument))
        return true;
    METHOD(core.events, report, take_exception());
    return false;
}

bool memory_is_short(void)
{
    Object memory = SUPPORT(memory);
    return now() < as_float(GET(memory, _until)) ? IS(memory, _low) : is_true(UPKEEP(memory, is_low));
}
