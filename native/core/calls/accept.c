/* Handles accept(2) and accept4(2) on this worker's own listeners, as trap/calls/accept.py does. */
#include "calls.h"

/* Wake the connects that wait for space in this listener's queue. */
static void wake_backlog_waiters(Object listener)
{
    Object backlog_waiters = FINAL(GET(core.worker, backlog_waiters));
    if (length(FINAL(GET(backlog_waiters, _waiting))))
        METHOD(backlog_waiters, wake_one, GET(listener, cookie));
}

/* Return the socket at the head of the listener's queue, or -1 if there is no valid one, or if Python defers it. */
static int dequeue(Object listener, int sock, struct connection_addresses *addresses)
{
    int carrier = accept4(sock, NULL, NULL, SOCK_CLOEXEC);
    int end = carrier < 0 ? -1 : carrier_receive(own(carrier), addresses);
    if (end < 0 || !lacks_awaited_data(listener, end) ||
        !is_true(METHOD(GET(core.worker, deferred), retain_if_idle, GET(listener, row), integer(end),
                        addresses_object(addresses))))
        return end;
    wake_backlog_waiters(listener);
    return -1;
}

/* Return whether accept() cannot block for more than a tick. Another worker may empty the queue before we do. */
static bool can_dequeue(int sock) { return IS(core.worker, is_only_worker) || is_untimed(sock); }

/* Answer accept() from the queue. Return false if there was no valid connection at its head. */
static bool accept_from_queue(const struct call *call, Object listener, int sock)
{
    struct connection_addresses addresses;
    int end = dequeue(listener, sock, &addresses);
    if (end < 0)
        return false;
    notice_untrapped(listener, sock);
    if (!answer_accept(call, NULL, listener, end, &addresses))
        PYTHON(put_back, core.worker, listener, integer(disown(end)), addresses_object(&addresses));
    wake_backlog_waiters(listener);
    return true;
}

/* Serve one waiting accept() after the listener became readable. Return false to leave the event to Python. */
bool wake_waiter(Object listener)
{
    SET(listener, armed, Py_False);
    Object waiter = waiter_first(listener);
    if (!waiter)
        return true;
    int sock = (int)GET_INT(listener, number), events = poll_readable(sock, 0);
    if (events) {
        struct connection_addresses addresses;
        int end = events == POLLIN && can_dequeue(sock) ? dequeue(listener, sock, &addresses) : -1;
        if (end < 0)
            return false;
        give_to_waiter(listener, waiter, end, &addresses);
        wake_backlog_waiters(listener);
    }
    if (IS(listener, waiting))
        listener_arm(listener);
    return true;
}

bool handle_accept(struct call *call)
{
    Object cookie;
    int flags = accept_flags(call), sock = caller_copy_socket(call, &cookie);
    Object listener = lookup(core.listeners_by_cookie, cookie);
    if (!listener || flags & ~(SOCK_NONBLOCK | SOCK_CLOEXEC) || IS(call->program, strays) ||
        GET_INT(listener, program) != GET_INT(call->program, number))
        return false;
    Object thread = caller_thread(call);
    if (!contains(GET(listener, accepted_by), thread))
        METHOD(listener, note_thread, thread);
    if (contains(GET(listener, waiting), thread)) {
        METHOD(core.accepting, forget_waiter, listener, thread);
        listener_release(listener);
    }
    int events = poll_readable(sock, 0);
    if (events & (POLLHUP | POLLRDHUP))
        return false;
    if (events)
        return can_dequeue(sock) && accept_from_queue(call, listener, sock);
    if (checked(fcntl(sock, F_GETFL)) & O_NONBLOCK)
        call_answer(call, EAGAIN);
    else
        waiter_park(call, listener, sock);
    return true;
}
