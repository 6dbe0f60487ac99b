/* Serves a non-blocking connect that may fail over, as trap/transports/background.py and linux/sockets/placeholder.py
 * do. The client has a placeholder until it reads SO_ERROR, or until the end of its connect() if that is parked. The
 * state belongs to trap/other_hosts/core_placeholders.py, which hands every outcome except plain success to Python.
 */
#include "transports.h"

#include <sys/stat.h>

enum { MAX_TTL = 255, MAX_EVENTS = 64 };
/* A socket that nothing else uses has two references: the program's descriptor, and our copy of it. */
enum { OWN_REFERENCES = 2 };

static Object background(void) { return FINAL(GET(core.worker, background)); }
static Object owner(void) { return FINAL(GET(core.worker, core_placeholders)); }

/* Return the core's record of the placeholder with this cookie, or NULL. */
static Object record_of(Object cookie)
{
    Object record = lookup(background(), cookie);
    return record && (Object)Py_TYPE(record) == SUPPORT(CorePlaceholder) ? record : NULL;
}

static struct name loopback_at(uint16_t port)
{
    return (struct name){.address = {[10] = 0xff, 0xff, 127, 0, 0, 1}, .port = port};
}

/* Ask for one event of the real socket or the peer. It carries the placeholder's cookie. */
static int watch(int sock, uint32_t events, Object cookie)
{
    struct epoll_event event = {events | EPOLLONESHOT, {.u64 = as_unsigned(cookie)}};
    return epoll_ctl(core.placeholders_epoll, EPOLL_CTL_ADD, sock, &event);
}

/* Start a non-blocking connect to a loopback port. Return false if it has failed immediately. */
static bool connect_to_loopback(int sock, int family, uint16_t port)
{
    union address to;
    return !connect(sock, &to.any, name_encode(&to, family, loopback_at(port))) || errno == EINPROGRESS;
}

/* Beginning */

/* Return a peer socket that is bound to a loopback port, or -1 if Python must make one. */
static int open_peer(void)
{
    union address address;
    int peer = own(socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
    if (bind(peer, &address.any, name_encode(&address, AF_INET, loopback_at(0))))
        return -1;
    return int_option(peer, IPPROTO_IP, IP_TTL) == MAX_TTL ? -1 : peer;
}

/* Return a socket with the caller's options that stays in SYN_SENT, or -1 if Python must make one. */
static int open_placeholder(const struct attempt *attempt, int peer, Object options)
{
    int sock = own(socket(attempt->family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
    attempt_copy_carried(attempt, sock);
    touched_apply_to_remote(options, sock);
    set_int_option(sock, IPPROTO_IP, IP_MINTTL, MAX_TTL);
    if (attempt->family == AF_INET6)
        set_int_option(sock, IPPROTO_IPV6, IPV6_V6ONLY, 0);
    return connect_to_loopback(sock, attempt->family, name_of(peer).port) ? sock : -1;
}

static Object new_record(const struct attempt *attempt, int placeholder)
{
    struct stat status;
    checked(fstat(placeholder, &status));
    Object record = instance_of(SUPPORT(CorePlaceholder));
    SET(record, owner, owner());
    SET(record, program, attempt->call->program);
    SET(record, call, call_object(attempt->call));
    SET(record, process, caller_process(attempt->call));
    SET(record, reach, attempt->reach);
    SET(record, rows, attempt->rows);
    SET(record, translation, attempt->translation);
    SET(record, inode, unsigned_integer(status.st_ino));
    SET(record, port, integer(ntohs(name_of(placeholder).port)));
    SET(record, timestamp, unsigned_integer(attempt->started_at));
    SET(record, started, keep(PyFloat_FromDouble(now())));
    SET(record, ready_since, Py_None);
    SET(record, readers, Py_None);
    SET(record, successor, Py_None);
    SET(record, waiter, Py_None);
    return record;
}

/* Give the caller a placeholder while `real` connects, and take over `real`. `options` are those that the caller has
 * set, or NULL. With `parks`, the call waits for a moment. Return false, with nothing changed, to leave it to Python.
 */
bool placeholder_begin(struct attempt *attempt, int real, Object options, bool parks)
{
    if (!IS(owner(), is_enabled) || !hosts_are_healthy(attempt->row) || (parks && !can_park(attempt->call)))
        return false;
    int peer = open_peer(), placeholder = peer < 0 ? -1 : open_placeholder(attempt, peer, options);
    if (placeholder < 0)
        return false;
    Object cookie = cookie_of(placeholder), record = new_record(attempt, placeholder);
    if (watch(real, EPOLLOUT, cookie))
        return false;
    SET(record, will_ask, boolean(!parks));
    SET(record, end, attempt_install(attempt, placeholder, cookie, options));
    /* From here on the connect continues, even if a signal cancels the call. */
    SET(record, real, integer(disown(real)));
    SET(record, peer, integer(disown(peer)));
    store(background(), cookie, record);
    if (!IS(owner(), checking))
        UPKEEP(owner(), check_soon);
    attempt_retire_old(attempt, placeholder);
    if (!parks) {
        call_answer(attempt->call, EINPROGRESS);
        return true;
    }
    SET(record, waiter, call_park(attempt->call, FINAL(tuple_of(NULL, 0))));
    if (!IS(owner(), has_parked))
        UPKEEP(owner(), limit_parking_to, SUPPORT(MAX_PARK_TIME));
    return true;
}

/* Handing over */

/* Return the set of threads that are blocked on the placeholder, as sleepers.readers() does, or None if there is no
 * need to look. Each such thread holds a reference.
 */
static Object find_readers(Object record, int number, int copy)
{
    Object process = GET(record, process);
    if (has_one_thread(GET(record, program), process) || reference_count(copy) == OWN_REFERENCES)
        return Py_None;
    return PYTHON(blocked_readers, process, integer(number));
}

static bool has_other_thread(Object readers, const struct call *call)
{
    return readers != Py_None && length(readers) > contains(readers, caller_thread(call));
}

/* Return whether the caller's placeholder is unused, so that the real socket can take its place. */
static bool is_unused(const struct attempt *attempt, Object record)
{
    const struct call *call = attempt->call;
    Object process = GET(record, process);
    if (GET(record, program) != call->program || as_int(caller_process(call)) != as_int(process))
        return false;
    if (attempt->number != (int)as_unsigned(item(GET(record, call), Call_a0)))
        return false;
    return !poll_readable((int)GET_INT(record, peer), 0) && !fcntl(attempt->sock, F_GETOWN) &&
           !has_other_thread(GET(record, readers), call) &&
           !has_other_thread(find_readers(record, attempt->number, attempt->sock), call);
}

static struct name name_in(Object name) { return name_from(item(name, 0), item(name, 1)); }

/* The replacement of a placeholder by its real socket, during a trapped call. */
struct hand_over {
    struct attempt attempt;
    Object record;
};

/* Inspect the caller's placeholder, of which `sock` is our copy. Return false if only Python can replace it. */
static bool prepare(struct hand_over *step, const struct call *call, int sock)
{
    Object old = GET(step->record, end), cookie = GET(old, cookie);
    step->attempt = (struct attempt){
        .call = call,
        .sock = sock,
        .number = INT_ARGUMENT(call, 0),
        .family = (int)GET_INT(old, family),
        .cookie = cookie,
        .touched = lookup(GET(call->program, touched), cookie),
        .addresses = {.kind = REMOTE, .client = name_in(GET(old, local)), .server = name_in(GET(old, peer))},
        .epoll = -1,
        .is_placeholder = true,
    };
    if (!is_unused(&step->attempt, step->record))
        return false;
    attempt_describe(&step->attempt);
    return epoll_find(&step->attempt, true) == MOVABLE;
}

static void replace(struct hand_over *step)
{
    struct attempt *attempt = &step->attempt;
    Object record = step->record;
    int real = (int)GET_INT(record, real);
    touched_apply_to_remote(touched_read(attempt), real);
    attempt_copy_carried(attempt, real);
    if (!attempt->nonblocking)
        checked(fcntl(real, F_SETFL, 0));
    Object end = attempt_install(attempt, real, cookie_of(real), NULL);
    if (attempt_retire_old(attempt, real)) {
        end_forget(GET(record, end));
        delete(background(), attempt->cookie);
        own(real);
        own(GET_INT(record, peer));
    } else { /* another process may have the placeholder too */
        PYTHON(finish_hand_over, record, call_object(attempt->call), end);
    }
}

/* Answer getsockopt(SO_ERROR) on a placeholder whose connection is ready, and put the real socket in its place.
 * `sock` is our copy of the placeholder. Return false, with nothing changed, to leave the call to Python.
 */
bool placeholder_hand_over(const struct call *call, int sock, Object cookie)
{
    struct hand_over step = {.record = record_of(cookie)};
    if (!step.record || GET(step.record, ready_since) == Py_None || !prepare(&step, call, sock))
        return false;
    if (caller_write_value(call, &(int){0}, sizeof(int))) /* a bad pointer must fail before anything changes */
        return false;
    replace(&step);
    call_answer(call, 0);
    return true;
}

/* A connect() that is parked, and whose connection is ready. `placeholder` is our copy. */
struct parked_call {
    Object record;
    struct call call;
    int placeholder;
    bool is_unparked;
};

static void unpark(void *argument)
{
    struct parked_call *parked = argument;
    struct hand_over step = {.record = parked->record};
    Object waiter = GET(parked->record, waiter);
    int sock = own(parked->placeholder);
    if (IS(waiter, done) || !call_is_pending(&parked->call) || !prepare(&step, &parked->call, sock))
        return;
    call_unpark(waiter);
    parked->is_unparked = true;
    replace(&step);
    call_answer(&parked->call, EINPROGRESS); /* the program learns the outcome in its usual way */
}

/* Give the real socket to a connect() that is parked, and close `placeholder`. Return false to leave that to Python. */
static bool answer_parked_call(Object record, int placeholder)
{
    struct parked_call parked = {record, call_from(GET(record, program), GET(record, call)), disown(placeholder),
                                 false};
    Object error = in_scope(unpark, &parked) ? NULL : take_exception();
    if (!parked.is_unparked)
        return false;
    if (error)
        METHOD(core.worker, failed, parked.call.program, GET(record, call), error);
    waiter_answered(GET(record, waiter));
    return !error;
}

/* The handshake's end */

/* Return a copy of the placeholder, or -1 if it is no longer where the program got it. */
static int copy_placeholder(Object record, Object cookie)
{
    Object call = GET(record, call);
    Object pidfd = lookup(GET(GET(record, program), _pidfds), item(call, Call_tid));
    int number = (int)as_unsigned(item(call, Call_a0));
    long copy = pidfd ? syscall(SYS_pidfd_getfd, as_int(pidfd), number, 0) : -1;
    uint64_t found;
    if (copy < 0)
        return -1;
    if (getsockopt((int)copy, SOL_SOCKET, SO_COOKIE, &found, &(socklen_t){sizeof found})) {
        own(as_int(PYTHON(harmless_copy, integer(copy)))); /* the number may refer to any file by now */
        return -1;
    }
    own(copy);
    return found == as_unsigned(cookie) ? (int)copy : -1;
}

/* Connect the placeholder to its peer, and answer a parked call, once the real socket is connected.
 * Return false to leave the rest to Python.
 */
static bool make_ready(Object record, Object cookie)
{
    Object row = item(GET(record, rows), 0);
    if (!hosts_are_healthy(row))
        return false;
    int placeholder = copy_placeholder(record, cookie), peer = (int)GET_INT(record, peer);
    if (placeholder < 0 || tcp_state(placeholder) != TCP_SYN_SENT)
        return false;
    int number = (int)as_unsigned(item(GET(record, call), Call_a0));
    SET(record, readers, find_readers(record, number, placeholder)); /* connecting wakes them briefly */
    reset_at_close(peer, true); /* if this worker dies, the program must not see a clean end */
    set_int_option(peer, IPPROTO_IP, IP_TTL, MAX_TTL);
    if (!connect_to_loopback(peer, AF_INET, htons((uint16_t)GET_INT(record, port))))
        return false;
    set_int_option(placeholder, IPPROTO_IP, IP_MINTTL, 0);
    SET(record, ready_since, keep(PyFloat_FromDouble(now())));
    if (now() - as_float(GET(record, started)) < as_float(SUPPORT(MAX_PARK_TIME)))
        SET(peer_of(row), slow_handshakes, integer(0));
    count(TO_REMOTE);
    struct call call = {.program = GET(record, program)};
    struct attempt attempt = {
        .call = &call,
        .reach = GET(record, reach),
        .row = row,
        .started_at = as_unsigned(GET(record, timestamp)),
        .addresses.kind = REMOTE,
    };
    flow_record(&attempt, 0);
    if (GET(record, waiter) != Py_None)
        return answer_parked_call(record, placeholder);
    close_now(placeholder);
    return !watch(peer, EPOLLIN | EPOLLRDHUP, cookie);
}

/* Handle the end of the handshake, or else the program's use of the placeholder, which the peer reports. */
static void on_event(void *argument)
{
    const struct epoll_event *event = argument;
    Object cookie = unsigned_integer(event->data.u64), record = record_of(cookie);
    if (!record)
        return;
    core.pending_slots[0] = (uint64_t)GET_INT(GET(record, program), number) << 32; /* the owner of this work */
    bool has_connected = GET(record, ready_since) == Py_None && event->events == EPOLLOUT; /* without an error */
    if (!has_connected || !make_ready(record, cookie))
        METHOD(record, escalate);
}

/* Handle the events of the placeholders' epoll. */
void placeholders_serve(void)
{
    struct epoll_event ready[MAX_EVENTS];
    int count = epoll_wait(core.placeholders_epoll, ready, MAX_EVENTS, 0);
    for (int at = 0; at < count; at++)
        guarded(on_event, &ready[at]);
    core.pending_slots[0] = 0;
}
