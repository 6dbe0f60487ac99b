/* Parks calls that block without a timeout, mainly accept(). The state belongs to trap/listeners/accepting.py and
 * trap/answering/waiting_calls.py.
 */
#include "seccomp.h"

/* Return whether the listener's only timeout is the single tick that the switch sets itself. */
bool is_untimed(int listener)
{
    struct timeval timeout;
    checked(getsockopt(listener, SOL_SOCKET, SO_RCVTIMEO, &timeout, &(socklen_t){sizeof timeout}));
    return !memcmp(&timeout, &core.min_timeout, sizeof timeout);
}

/* Return whether a slot is free, and the thread has no earlier call that still has to be cancelled. */
bool can_park(const struct call *call)
{
    return length(FINAL(GET(core.pending, _free))) &&
           !contains(FINAL(GET(core.pending, by_thread)), caller_thread(call));
}

/* Park a call as Python does. Check can_park() first. The clean-ups run only if Python ends the wait. */
Object call_park(const struct call *call, Object clean_ups)
{
    record_waiting(call);
    Object waiter = instance_of(SUPPORT(WaitingCall)), slot = pop_last(FINAL(GET(core.pending, _free)));
    SET(waiter, program, call->program);
    SET(waiter, call, call_object(call));
    SET(waiter, _pending, core.pending);
    SET(waiter, _slot, slot);
    SET(waiter, _timer, Py_None);
    SET(waiter, _clean_ups, clean_ups);
    SET(waiter, done, Py_False);
    SET(waiter, cancelled, Py_False);
    core.pending_slots[as_int(slot)] = (uint64_t)GET_INT(call->program, number) << 32 | call->raw.pid;
    store(FINAL(GET(core.pending, by_thread)), caller_thread(call), waiter);
    if (IS(call->program, waits_killably)) {
        store(FINAL(GET(core.pending, newly_parked)), caller_thread(call), waiter);
        if (!IS(core.pending, is_watched))
            UPKEEP(core.pending, watch);
    }
    return waiter;
}

/* Stop tracking a parked call. The caller must then answer it, and call waiter_answered(). */
void call_unpark(Object waiter)
{
    SET(waiter, done, Py_True);
    SET(waiter, _clean_ups, FINAL(tuple_of(NULL, 0)));
    delete(FINAL(GET(core.pending, by_thread)), item(GET(waiter, call), Call_tid));
}

/* Request one event for the next connection at a listener that is kept open, as Events.arm() does. */
void listener_arm(Object listener)
{
    if (IS(listener, armed))
        return;
    int number = (int)GET_INT(listener, number);
    struct epoll_event event = {EPOLLIN | EPOLLONESHOT, {.u64 = as_unsigned(GET(listener, handle))}};
    if (epoll_ctl(core.epoll, EPOLL_CTL_MOD, number, &event))
        checked(errno == ENOENT ? epoll_ctl(core.epoll, EPOLL_CTL_ADD, number, &event) : -1);
    SET(listener, armed, Py_True);
}

void waiter_park(const struct call *call, Object listener, int fd)
{
    if (!contains(FINAL(GET(core.accepting, _process_fds)), caller_process(call)) || !can_park(call) ||
        !is_untimed(fd)) {
        PYTHON(wait_in_accept, core.worker, listener, call->program, call_object(call), integer(fd));
        return;
    }
    if (!IS(listener, is_kept_open)) {
        checked(dup3(fd, (int)GET_INT(listener, number), O_CLOEXEC));
        SET(listener, is_kept_open, Py_True);
    }
    listener_arm(listener);
    store(GET(listener, waiting), caller_thread(call), call_park(call, FINAL(tuple_of(NULL, 0))));
}

static Object first_of(Object listener)
{
    Object waiter;
    return PyDict_Next(GET(listener, waiting), &(Py_ssize_t){0}, NULL, &waiter) ? keep(new_reference(waiter)) : NULL;
}

/* Return the oldest accept() that is still pending, or NULL. */
Object waiter_first(Object listener)
{
    Object waiter = first_of(listener);
    if (!waiter)
        return NULL;
    struct call call = call_from(GET(waiter, program), GET(waiter, call));
    if (!IS(waiter, done) && call_is_pending(&call))
        return waiter;
    METHOD(core.accepting, has_waiters, listener); /* drops the cancelled calls */
    return first_of(listener);
}

/* Release our copy of the listener unless calls wait on it, so that the program's close() really closes it. */
void listener_release(Object listener)
{
    if (IS(listener, is_kept_open) && !IS(listener, waiting)) {
        SET(listener, is_kept_open, Py_False);
        dup3(core.placeholder_fd, (int)GET_INT(listener, number), O_CLOEXEC);
    }
}

/* Remove a waiting accept() from its listener. The caller must answer it next. */
void waiter_leave(Object listener, Object waiter)
{
    call_unpark(waiter);
    delete(GET(listener, waiting), item(GET(waiter, call), Call_tid));
    listener_release(listener);
}

void waiter_answered(Object waiter)
{
    Object slot = GET(waiter, _slot);
    if (as_int(slot)) {
        core.pending_slots[as_int(slot)] = 0;
        no_exception(PyList_Append(FINAL(GET(core.pending, _free)), slot));
    }
}
