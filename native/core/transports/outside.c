/* Connects to an address outside AppSwitch, as trap/transports/egress.py does. It follows a plan that Python has made
 * (trap/transports/egress_plans.py). handshakes.c waits for the reply.
 */
#include "transports.h"

#include <linux/sockios.h>
#include <sched.h>
#include <signal.h>
#include <sys/fsuid.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <time.h>

enum { MAX_OPTIONS = 64, MAX_OPTION_SIZE = 64 };

/* The plan */

static uint64_t nanoseconds(struct timespec time)
{
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}

/* Return whether the host's /etc/hosts still has this version (table/outside/hosts_file.py). */
static bool has_hosts_version(Object version)
{
    struct stat file;
    if (stat(as_bytes(SUPPORT(HOSTS_PATH), &(size_t){0}), &file))
        return !length(version);
    return length(version) && as_unsigned(item(version, 0)) == file.st_ino &&
           as_unsigned(item(version, 1)) == nanoseconds(file.st_ctim) && as_int(item(version, 2)) == file.st_size;
}

static uint64_t *word_at(Object view, Object index)
{
    if (as_unsigned(index) >= (uint64_t)length(view))
        raise_overflow("grants");
    return words_of(view) + as_unsigned(index);
}

/* Return whether an address still has the names that a decision needs, and mark their grants as used, as
 * OutsideNames.use() does.
 */
static bool use_names(Object dependency)
{
    Object grants = GET(GET(core.worker, table), grants), stamp = item(dependency, NameDependency_stamp);
    Object hosts = item(dependency, NameDependency_hosts), slots = item(dependency, NameDependency_slots);
    if (*word_at(GET(grants, stamps), item(stamp, Stamp_position)) != as_unsigned(item(stamp, Stamp_value)))
        return false;
    if (hosts != Py_None && !has_hosts_version(hosts))
        return false;
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    for (Py_ssize_t at = 0; at < length(slots); at++)
        *word_at(GET(grants, used_at), item(slots, at)) = nanoseconds(time);
    return true;
}

/* Return the plan for the attempt's destination, or None. decide() must just have validated the decision's entry. */
static Object find_plan(const struct attempt *attempt)
{
    Object program = attempt->call->program, to = name_object(attempt->addresses.server);
    Object decisions = FINAL(GET(core.worker, decisions)), key = TUPLE(GET(program, number), item(to, 0), item(to, 1));
    Object plan = lookup(FINAL(GET(decisions, _plans)), key);
    bool is_valid = plan && GET(plan, entry) == lookup(FINAL(GET(decisions, _known)), key);
    for (Py_ssize_t at = 0; is_valid && at < length(GET(plan, names)); at++)
        is_valid = use_names(item(GET(plan, names), at));
    return is_valid ? plan : PYTHON(prepare_egress, core.worker, program, item(to, 0), item(to, 1));
}

/* The socket */

/* Create a socket that a firewall's rules by owner attribute to the program, as credentials.create_as() does. */
static int socket_as(Object program, int family)
{
    uid_t uid = (uid_t)GET_INT(GET(program, identity), uid);
    gid_t gid = (gid_t)GET_INT(program, gid);
    const int type = SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK;
    if (uid == core.uid && gid == core.gid)
        return socket(family, type, 0);
    int death_signal = 0, dumpable = prctl(PR_GET_DUMPABLE, 0, 0, 0, 0);
    pid_t parent = getppid();
    prctl(PR_GET_PDEATHSIG, &death_signal, 0, 0, 0);
    setfsgid(gid);
    setfsuid(uid);
    int sock = socket(family, type, 0);
    setfsuid(core.uid);
    setfsgid(core.gid);
    if (dumpable == 1) /* a change of credentials clears this flag, and the signal for the parent's death */
        prctl(PR_SET_DUMPABLE, 1, 0, 0, 0);
    if (death_signal) {
        prctl(PR_SET_PDEATHSIG, death_signal, 0, 0, 0);
        if (getppid() != parent)
            kill(core.pid, death_signal);
    }
    return sock;
}

/* Create the socket in the worker's network namespace, or in that of a container's engine. Return -1 on failure. */
static int open_socket(const struct attempt *attempt)
{
    Object program = attempt->call->program, diag = GET(GET(program, network), diag);
    if (diag == Py_None)
        return socket_as(program, attempt->family);
    int home = (int)as_int(CACHED(own_namespace));
    int engine = ioctl((int)as_int(C_METHOD(diag, fileno)), SIOCGSKNS);
    if (engine < 0 || setns(own(engine), CLONE_NEWNET))
        return -1;
    int sock = socket_as(program, attempt->family);
    if (setns(home, CLONE_NEWNET))
        abort(); /* other programs must not get this container's network; the supervisor starts a new worker */
    close_now(engine);
    return sock;
}

/* Copy the options that the program has set by trapped calls. */
static void copy_touched_options(const struct attempt *attempt, int ours)
{
    Object options = keep(PySequence_Tuple(attempt->touched));
    for (Py_ssize_t at = 0; at < length(options); at++) {
        Object option = item(options, at);
        int level = (int)as_int(item(option, 0)), name = (int)as_int(item(option, 1));
        int value[MAX_OPTION_SIZE / sizeof(int)] = {0};
        socklen_t size = sizeof value;
        if (!getsockopt(attempt->sock, level, name, value, &size))
            option_apply(ours, option, value, size);
    }
}

/* Fill in the address that the program sees as its own: the real port, and usually its virtual IP. */
static void set_client(struct attempt *attempt, int ours)
{
    Object source = GET(attempt->reach, source);
    attempt->addresses.client = name_of(ours);
    if (source != Py_None)
        copy_bytes(attempt->addresses.client.address, sizeof attempt->addresses.client.address, source);
}

bool connect_outside(struct attempt *attempt)
{
    const struct call *call = attempt->call;
    if (IS(GET(call->program, options), wait_for) || (attempt->touched && length(attempt->touched) > MAX_OPTIONS))
        return false;
    if ((attempt->reach = find_plan(attempt)) == Py_None)
        return false;
    attempt->row = Py_None;
    attempt->rows = FINAL(tuple_of(NULL, 0));
    attempt->addresses.kind = EGRESS;
    attempt_describe(attempt);
    int ours = epoll_find(attempt, true) == MOVABLE ? open_socket(attempt) : -1;
    if (ours < 0)
        return false;
    attempt_copy_carried(attempt, own(ours));
    if (attempt->touched)
        copy_touched_options(attempt, ours);

    union address to;
    int error = connect(ours, &to.any, name_encode(&to, attempt->family, attempt->addresses.server)) ? errno : 0;
    if (attempt->nonblocking || error != EINPROGRESS)
        flow_record(attempt, error);
    if (error && error != EINPROGRESS) {
        call_answer(call, error);
        return true;
    }
    if (!attempt->nonblocking)
        checked(fcntl(ours, F_SETFL, 0));
    set_client(attempt, ours);
    Object end = attempt_exchange(attempt, ours);
    count(TO_OUTSIDE);
    if (attempt->nonblocking || !error) { /* with TCP_FASTOPEN_CONNECT, connect() returns 0 at once */
        call_answer(call, attempt->nonblocking ? EINPROGRESS : 0);
    } else if (is_connected(ours)) {
        answer_connected(attempt, ours);
    } else if (!handshake_park(attempt, end, ours)) {
        PYTHON(wait_for_egress, core.worker, call->program, call_object(call), integer(ours), attempt->reach,
               unsigned_integer(attempt->started_at));
    }
    return true;
}
