/* The worker's event loop. It combines the loops of trap/loop.py and trap/events.py. */
#include "loop.h"

enum { MAX_EVENTS = 64, MAX_WAIT = 1000000 /* seconds */ };
/* One call in this many goes to trap/answering/wake_ups.py. It is a prime, so that no cycle of calls hides a program.
 */
enum { CALLS_PER_SAMPLE = 127 };

struct handling {
    struct call *call;
    bool answered;
};

static void dispatch(void *argument)
{
    struct handling *handling = argument;
    if (IS(handling->call->program, is_in_host_network)) {
        handling->answered = handling->call->raw.data.nr == SYS_socket && handle_socket(handling->call);
        return;
    }
    bool (*handler)(struct call *);
    switch (handling->call->raw.data.nr) {
    case SYS_connect:
        handler = handle_connect;
        break;
    case SYS_accept:
    case SYS_accept4:
        handler = handle_accept;
        break;
    case SYS_getsockname:
        handler = handle_getsockname;
        break;
    case SYS_getpeername:
        handler = handle_getpeername;
        break;
    case SYS_getsockopt:
        handler = handle_getsockopt;
        break;
    case SYS_setsockopt:
        handler = handle_setsockopt;
        break;
#ifdef SYS_epoll_create
    case SYS_epoll_create:
#endif
    case SYS_epoll_create1:
        handler = handle_epoll_create;
        break;
    case SYS_epoll_ctl:
        handler = handle_epoll_ctl;
        break;
    default:
        handler = NULL;
    }
    handling->answered =
        (handler && handler(handling->call)) || pass_through(handling->call) || pass_outside_option(handling->call);
}

/* Answer or park a call, even if its handler raises. Return false if the core declines it. */
bool answer_call(struct call *call)
{
    struct handling handling = {call, false};
    uint64_t entries = python_entries;
    if (!in_scope(dispatch, &handling)) {
        Object error = take_exception();
        METHOD(core.worker, failed, call->program, call_object(call), error);
    } else if (!handling.answered) {
        return false;
    }
    count(python_entries == entries ? BY_CORE : ASSISTED);
    return true;
}

struct loop {
    Object programs, answer_in_python, program_ended, callbacks;
    struct epoll_event event;
};

struct waking {
    Object listener;
    bool done;
};

static void wake(void *argument)
{
    struct waking *waking = argument;
    core.pending_slots[0] = (uint64_t)GET_INT(GET(waking->listener, row), program) << 32;
    waking->done = wake_waiter(waking->listener);
}

static void run_callback(void *argument)
{
    struct loop *loop = argument;
    uint64_t entries = python_entries;
    Object handle = unsigned_integer(loop->event.data.u32), callback = lookup(loop->callbacks, handle);
    if (callback) {
        struct waking waking = {lookup(FINAL(GET(core.accepting, by_handle)), handle), false};
        if (!waking.listener || !guarded(wake, &waking) || !waking.done)
            METHOD(core.events, guard, callback, integer(loop->event.events));
        core.pending_slots[0] = 0;
    } else if (loop->event.data.fd == core.handshakes_epoll) {
        handshakes_serve();
    } else if (loop->event.data.fd == core.placeholders_epoll) {
        placeholders_serve();
    }
    answers_send();
    if (python_entries != entries)
        count(PYTHON_EVENTS);
}

/* Pass a call to trap/signals/failed_calls.py if it follows an interruption. Otherwise only store its id there. */
static void follow_interruptions(const struct call *call)
{
    enum { LAST_ID, GAP_THREAD };
    Object failed_calls = GET(call->program, failed_calls);
    Object interrupted = GET(failed_calls, interrupted);
    uint64_t *state = words_of(GET(failed_calls, state));
    bool follows_gap = state[LAST_ID] && call->raw.id != state[LAST_ID] + 1;
    if (follows_gap || (length(interrupted) && lookup(interrupted, caller_thread(call))))
        UPKEEP(failed_calls, on_call, call_object(call));
    state[LAST_ID] = call->raw.id;
    if (state[GAP_THREAD] != call->raw.pid)
        state[GAP_THREAD] = 0;
}

/* Show a new caller to trap/signals/program_handlers.py. Return true if that seizes its thread. */
static bool is_seized_for_tracer(const struct call *call)
{
    enum { TID_BITS = 24 }; /* as in caller_key() of trap/program.py */
    Object watch = GET(call->program, handler_watch);
    uint64_t key = call->raw.data.instruction_pointer >> TID_BITS << TID_BITS | call->raw.pid;
    if (watch == Py_None || lookup(GET(call->program, known_callers), unsigned_integer(key)))
        return false;
    return is_true(UPKEEP(watch, on_new_caller, call_object(call)));
}

static void serve_program(void *argument)
{
    struct loop *loop = argument;
    struct call call = {.listener = loop->event.data.fd};
    call.program = lookup(loop->programs, integer(call.listener));
    if (!call.program)
        return;
    if (!(loop->event.events & EPOLLIN)) {
        if (loop->event.events & EPOLLHUP)
            METHOD(core.events, guard, loop->program_ended, call.program);
        return;
    }
    uint64_t program = (uint64_t)GET_INT(call.program, number);
    core.pending_slots[0] = program << 32; /* receiving blocks if the program takes the call from its own copy */
    if (!call_receive(&call)) {
        core.pending_slots[0] = 0;
        return;
    }
    core.pending_slots[0] = program << 32 | call.raw.pid;
    count(TRAPS);
    if (!IS(core.listeners, _sweeping))
        METHOD(core.listeners, sweep_soon);
    follow_interruptions(&call);
    if (!is_seized_for_tracer(&call) && !answer_call(&call))
        CALL(loop->answer_in_python, call.program, call_object(&call));
    answers_send();
    core.pending_slots[0] = 0;
    if (*core.counters[TRAPS] % CALLS_PER_SAMPLE == 0)
        UPKEEP(FINAL(GET(core.worker, wake_ups)), sample, call.program, caller_thread(&call));
}

/* Run the timers that are due. Returns the milliseconds until the next one, or -1. */
static int serve_timers(void)
{
    Object timers = FINAL(GET(core.events, _timers));
    if (!length(timers))
        return -1;
    double remaining = as_float(item(item(timers, 0), 0)) - now();
    if (remaining <= 0) {
        METHOD(core.events, _serve_timers);
        return 0;
    }
    return (int)((remaining < MAX_WAIT ? remaining : MAX_WAIT) * 1000) + 1;
}

static void for_each(struct loop *loop, const struct epoll_event *ready, int count, void (*body)(void *))
{
    for (int at = 0; at < count; at++) {
        loop->event = ready[at];
        scoped(body, loop);
    }
}

static void turn(void *argument)
{
    struct loop *loop = argument;
    struct epoll_event ready[MAX_EVENTS];
    int count = epoll_wait(core.epoll, ready, MAX_EVENTS, serve_timers());
    if (count < 0 && errno == EINTR)
        return;
    if (checked(count) && IS(core.events, _idle))
        METHOD(core.events, _on_activity);
    for_each(loop, ready, count, run_callback);
    for_each(loop, ready, count, serve_program);
}

/* Run the loop until an exception ends it. `programs` maps each seccomp listener's descriptor to its program. */
void serve(Object programs, Object answer_in_python, Object program_ended)
{
    struct loop loop = {
        .programs = programs,
        .answer_in_python = answer_in_python,
        .program_ended = program_ended,
        .callbacks = GET(core.events, _callbacks),
    };
    while (in_scope(turn, &loop))
        continue;
    leave_scope();
}
