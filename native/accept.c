/* accept(2) and accept4(2) on this worker's own listeners, as in trap/calls/accept.py. */
#include "core.h"

/* More options than this are Python's to pass on. */
enum { MOST_INHERITED = 16 };

static int flags_of(const struct call *call) { return call->raw.data.nr == SYS_accept4 ? INT_ARGUMENT(call, 3) : 0; }

/* Give an end its listener's options. Returns those to be remembered with it, or NULL. */
static Object inherit(Object listener, int end, enum kind kind)
{
    Object inherited = GET(listener, inherited), options = GET(listener, options);
    if (length(inherited) > MOST_INHERITED || (kind != UNIX && length(options)))
        return PYTHON(inherit, listener, integer(end), integer(kind));
    if (kind == TCP || kind == INGRESS)
        reset_at_close(end, false);
    for (Py_ssize_t at = 0; at < length(inherited); at++) {
        Object option = item(inherited, at);
        size_t size;
        const char *value = as_bytes(item(option, 2), &size);
        checked(setsockopt(end, (int)as_int(item(option, 0)), (int)as_int(item(option, 1)), value, (socklen_t)size));
    }
    if (!length(options))
        return NULL;
    options = keep(PyDict_Copy(options));
    discard(options, TUPLE(integer(IPPROTO_TCP), integer(TCP_DEFER_ACCEPT)));
    return options;
}

/* As AcceptedSockets.add(), which creates the program's epoll. */
static void track(Object program, int end, Object cookie)
{
    int epoll = (int)GET_INT(program, accepted);
    if (epoll < 0)
        METHOD(GET(core.worker, accepted), add, program, integer(end), cookie);
    else
        epoll_ctl(epoll, EPOLL_CTL_ADD, end, &(struct epoll_event){EPOLLONESHOT, {.u64 = as_unsigned(cookie)}});
}

/* Answer the call with the end; `waiter`: the call was parked. False when the end is still to be accepted. */
static bool give(const struct call *call, Object waiter, Object listener, int end, const struct note *note)
{
    int flags = flags_of(call), family = (int)GET_INT(listener, family);
    Object cookie = cookie_of(end);
    end_add(call->program, cookie, family, true, note, inherit(listener, end, note->kind));
    if (note->kind == TCP)
        track(call->program, end, cookie);
    if (waiter)
        waiter_leave(listener, waiter);
    int error = ARGUMENT(call, 1) ? caller_write_name(call, family, note->client) : 0;
    bool lost = error && !is_cancelled(error); /* as the kernel loses it */
    if (!error) {
        if (flags & SOCK_NONBLOCK)
            fcntl(end, F_SETFL, O_NONBLOCK);
        error = call_hand_over(call, end, flags & SOCK_CLOEXEC);
    }
    if (error && !is_cancelled(error))
        call_answer(call, lost ? error : EMFILE);
    if (waiter)
        waiter_answered(waiter);
    if (error) {
        fcntl(end, F_SETFL, 0);
        METHOD(core.ends, forget, cookie);
    } else {
        count(ACCEPTED);
        SET(listener, accepts, integer(GET_INT(listener, accepts) + 1));
    }
    return !error || lost;
}

/* `waiter` is what waiter_first() gave. When it has gone since, the end goes to the next one, or into the queue. */
void give_to_waiter(Object listener, Object waiter, int end, const struct note *note)
{
    struct call call = call_from(GET(waiter, program), GET(waiter, call));
    bool ours = (Object)Py_TYPE(GET(call.program, generator)) == SUPPORT(SeccompGenerator);
    if (!ours || IS(waiter, done) || GET(waiter, _timer) != Py_None || !give(&call, waiter, listener, end, note))
        PYTHON(to_waiting_call, core.worker, listener, integer(end), note_object(note));
}

/* The end at the head of the listener's queue; -1 when nothing good is there. */
static int take(int sock, struct note *note)
{
    int carrier = accept4(sock, NULL, NULL, SOCK_CLOEXEC);
    return carrier < 0 ? -1 : carrier_receive(own(carrier), note);
}

static void announce_room(Object listener)
{
    Object backlog_waiters = FINAL(GET(core.worker, backlog_waiters));
    if (length(FINAL(GET(backlog_waiters, _waiting))))
        METHOD(backlog_waiters, made, GET(listener, cookie));
}

/* Another worker may empty the queue before us: then accept() must not wait for longer than a tick. */
static bool may_take(int sock) { return IS(core.worker, alone) || is_untimed(sock); }

/* False when the queue had nothing good at its head. */
static bool give_from_queue(const struct call *call, Object listener, int sock)
{
    struct note note;
    int end = take(sock, &note);
    if (end < 0)
        return false;
    if (!give(call, NULL, listener, end, &note))
        PYTHON(put_back, core.worker, listener, integer(disown(end)), note_object(&note));
    announce_room(listener);
    return true;
}

/* The listener's watch has fired: serve one call that waits. False leaves the event to resume() in Python. */
bool wake_waiter(Object listener)
{
    SET(listener, armed, Py_False);
    Object waiter = waiter_first(listener);
    if (!waiter)
        return true;
    int sock = (int)GET_INT(listener, number), events = poll_readable(sock, 0);
    if (events) {
        struct note note;
        int end = events == POLLIN && may_take(sock) ? take(sock, &note) : -1;
        if (end < 0)
            return false;
        give_to_waiter(listener, waiter, end, &note);
        announce_room(listener);
    }
    if (IS(listener, waiting))
        listener_arm(listener);
    return true;
}

bool handle_accept(struct call *call)
{
    int flags = flags_of(call), sock = caller_copy(call, INT_ARGUMENT(call, 0));
    Object listener = lookup(core.listeners_by_cookie, cookie_of(sock));
    if (!listener || flags & ~(SOCK_NONBLOCK | SOCK_CLOEXEC))
        return false;
    Object thread = caller_thread(call), place = lookup(GET(listener, accepted_by), thread);
    if (!place || as_unsigned(place) != call->raw.data.instruction_pointer)
        PYTHON(at_accept, core.worker, call->program, call_object(call), listener, integer(flags));
    if (contains(GET(listener, waiting), thread)) {
        METHOD(core.accepting, forget_waiter, listener, thread);
        listener_let_go(listener);
    }
    int events = poll_readable(sock, 0);
    if (events & (POLLHUP | POLLRDHUP))
        return false;
    if (events)
        return may_take(sock) && give_from_queue(call, listener, sock);
    if (checked(fcntl(sock, F_GETFL)) & O_NONBLOCK) {
        close_now(sock);
        call_answer(call, EAGAIN);
    } else {
        waiter_park(call, listener, sock);
    }
    return true;
}
