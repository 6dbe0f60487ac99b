/* Takes the place of epoll.poll() in the relay's event loop, so that a datagram between hosts runs no Python code. */
#include "datagrams.h"

#include <math.h>

enum { MAX_READY = 256 };

/* `for_python` lists the events that Python must handle. Once it has one, it gets the later ones, to keep the order. */
struct polling {
    Object relay, for_python;
    struct epoll_event event;
};

/* Serve a descriptor if it is the core's. Return false if something is left for Python. */
static bool serve_descriptor(Object relay, int fd)
{
    Object relays = GET(relay, relays);
    if (fd == GET_INT(relays, _fd)) {
        if (datagrams_receive(relay) > 1) /* otherwise the socket's queue cannot have been full */
            METHOD(relays, count_drops);
        return true;
    }
    Object queue = lookup(GET(relay, queues), integer(fd));
    return queue && !datagrams_send(relay, queue, GET_INT(relay, budget));
}

static void serve_event(void *argument)
{
    struct polling *polling = argument;
    struct epoll_event event = polling->event;
    if (length(polling->for_python) || !serve_descriptor(polling->relay, event.data.fd))
        no_exception(PyList_Append(polling->for_python, TUPLE(integer(event.data.fd), integer(event.events))));
}

static int wait_for_events(int epoll, struct epoll_event ready[MAX_READY], double seconds)
{
    int milliseconds = isinf(seconds) ? -1 : seconds > 0 ? (int)(seconds * 1000) + 1 : 0;
    no_exception(PyErr_CheckSignals());
    PyThreadState *thread = PyEval_SaveThread();
    int count = epoll_wait(epoll, ready, MAX_READY, milliseconds);
    PyEval_RestoreThread(thread);
    return count < 0 && errno == EINTR ? 0 : checked(count);
}

/* Serve events until some are Python's, and return those. Also return at the timeout, which may be None, and whenever
 * Python code has run, because that may have started a timer.
 */
Object datagrams_poll(Object relay, int epoll, Object timeout)
{
    struct polling polling = {.relay = relay, .for_python = keep(PyList_New(0))};
    struct epoll_event ready[MAX_READY];
    uint64_t entries = python_entries;
    double remaining = timeout == Py_None ? INFINITY : as_float(timeout);
    double deadline = now() + remaining;
    for (;;) {
        int count = wait_for_events(epoll, ready, remaining);
        for (int at = 0; at < count; at++) {
            polling.event = ready[at];
            scoped(serve_event, &polling);
        }
        if (!count || length(polling.for_python) || python_entries != entries || (remaining = deadline - now()) <= 0)
            return polling.for_python;
    }
}
