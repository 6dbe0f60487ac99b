/* Calls that wait without a time-out, in accept() above all: those of trap/accepting.py and trap/waiting_calls.py. */
#include "core.h"

/* Has the listener no time-out but the switch's own of one tick? */
bool is_untimed(int listener)
{
    struct timeval timeout;
    checked(getsockopt(listener, SOL_SOCKET, SO_RCVTIMEO, &timeout, &(socklen_t){sizeof timeout}));
    return !memcmp(&timeout, &core.shortest, sizeof timeout);
}

/* Is a slot at hand, and no earlier call of the thread left to be cancelled? */
bool can_park(const struct call *call)
{
    Object free = FINAL(GET(core.pending, _free));
    return length(free) && as_int(item(free, length(free) - 1)) < GET_INT(core.pending, _room) &&
           !contains(FINAL(GET(core.pending, by_thread)), caller_thread(call));
}

/* As Pending.park(), after can_park(). The clean-ups run only if Python ends the wait. */
Object call_park(const struct call *call, Object clean_ups)
{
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
    return waiter;
}

/* Its answer comes next, and then waiter_answered(). */
void call_unpark(Object waiter)
{
    SET(waiter, done, Py_True);
    SET(waiter, _clean_ups, FINAL(tuple_of(NULL, 0)));
    delete(FINAL(GET(core.pending, by_thread)), item(GET(waiter, call), Call_tid));
}

/* Have the next arrival at a held listener reported, once. As Events.arm(). */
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
    if (!contains(FINAL(GET(core.accepting, _lives)), caller_process(call)) || !can_park(call) || !is_untimed(fd)) {
        PYTHON(wait_in_accept, core.worker, listener, call->program, call_object(call), integer(fd));
        return;
    }
    if (!IS(listener, held)) {
        checked(dup3(fd, (int)GET_INT(listener, number), O_CLOEXEC));
        SET(listener, held, Py_True);
    }
    listener_arm(listener);
    store(GET(listener, waiting), caller_thread(call), call_park(call, FINAL(tuple_of(NULL, 0))));
}

static Object first_of(Object listener)
{
    Object waiter;
    return PyDict_Next(GET(listener, waiting), &(Py_ssize_t){0}, NULL, &waiter) ? keep(new_reference(waiter)) : NULL;
}

/* The call that has waited longest and is still being made; NULL when there is none. */
Object waiter_first(Object listener)
{
    Object waiter = first_of(listener);
    if (!waiter)
        return NULL;
    struct call call = call_from(GET(waiter, program), GET(waiter, call));
    if (!IS(waiter, done) && call_is_made(&call))
        return waiter;
    METHOD(core.accepting, still_waited_for, listener); /* forgets those that are not */
    return first_of(listener);
}

/* Unless calls wait on it, the program's close is the listener's end. */
void listener_let_go(Object listener)
{
    if (IS(listener, held) && !IS(listener, waiting)) {
        SET(listener, held, Py_False);
        dup3(core.nothing, (int)GET_INT(listener, number), O_CLOEXEC);
    }
}

/* Its answer comes next. */
void waiter_leave(Object listener, Object waiter)
{
    call_unpark(waiter);
    delete(GET(listener, waiting), item(GET(waiter, call), Call_tid));
    listener_let_go(listener);
}

void waiter_answered(Object waiter)
{
    Object slot = GET(waiter, _slot);
    if (as_int(slot)) {
        core.pending_slots[as_int(slot)] = 0;
        no_exception(PyList_Append(FINAL(GET(core.pending, _free)), slot));
    }
}
