/* Moves the epoll registration of a socket that was registered before connect(), as nginx does. It must be in one epoll
 * of its own process, under its own number. trap/inspection/epolls.py handles all other cases.
 */
#include "transports.h"

#include <dirent.h>
#include <linux/kcmp.h>
#include <sys/stat.h>

/* The limits on a search that cannot be skipped: the size of a descriptor table, and the number of epolls.
 * Each epoll takes six of the scope's objects.
 */
enum { MAX_SCANNED = 1 << 17, MAX_EPOLLS_REQUIRED = 96 };

static void advance_round(Object epolls) { SET(epolls, _round, integer(GET_INT(epolls, _round) + 1)); }

/* Note a new epoll, as Epolls.on_create() does. */
bool handle_epoll_create(struct call *call)
{
    Object epolls = GET(call->program, epolls), creators = GET(epolls, _creators);
    if (length(creators) >= as_int(SUPPORT(MAX_CACHED_PROCESSES)))
        return false;
    store(creators, caller_thread(call), Py_None);
    SET(epolls, _created, integer(GET_INT(epolls, _created) + 1));
    advance_round(epolls);
    call_continue(call);
    return true;
}

/* Count a call that takes a slow path, until the program has been reported for it. */
static void note_slow(const struct attempt *attempt, Object path)
{
    Object slow_paths = GET(GET(attempt->call->program, epolls), slow_paths);
    if (!contains(GET(slow_paths, reported), path))
        UPKEEP(slow_paths, note, path);
}

/* Return whether the caller has so many descriptors that its epolls may be large. */
static bool is_crowded(const struct attempt *attempt)
{
    long crowded = as_int(SUPPORT(CROWDED));
    char path[32];
    struct stat folder;
    snprintf(path, sizeof path, "/proc/%u/fd", attempt->call->raw.pid);
    return attempt->number >= crowded || (!stat(path, &folder) && folder.st_size >= crowded);
}

static long max_epolls(bool is_required)
{
    return is_required ? MAX_EPOLLS_REQUIRED : as_int(SUPPORT(MAX_EPOLLS_SEARCHED));
}

/* Return the size of the caller's descriptor table (proc_pid_status(5)), or 0. */
static long table_size(const struct call *call)
{
    char text[1024];
    snprintf(text, sizeof text, "/proc/%u/status", call->raw.pid);
    int file = open(text, O_RDONLY | O_CLOEXEC);
    if (file < 0)
        return 0;
    ssize_t size = read(file, text, sizeof text - 1);
    close(file);
    text[size < 0 ? 0 : size] = 0;
    const char *field = strstr(text, "\nFDSize:");
    return field ? atol(field + strlen("\nFDSize:")) : 0;
}

/* Like scan(), but try kcmp(2) on every number, which costs a small fraction of a link in /proc. */
static Object scan_by_kcmp(const struct attempt *attempt, Object process)
{
    long size = table_size(attempt->call);
    if (!size || size > MAX_SCANNED)
        return NULL;
    if (size > as_int(SUPPORT(CROWDED)))
        note_slow(attempt, SUPPORT(SLOW_EPOLL_SEARCH));
    Object found = keep(PyList_New(0));
    for (struct kcmp_epoll_slot slot = {.tfd = (uint32_t)attempt->number}; slot.efd < size; slot.efd++) {
        if (syscall(SYS_kcmp, core.pid, (pid_t)attempt->call->raw.pid, KCMP_EPOLL_TFD, attempt->sock, &slot) < 0) {
            if (errno == EBADF || errno == EINVAL) /* closed, or no epoll */
                continue;
            if (errno != ENOENT)
                return NULL;
        }
        if (length(found) == MAX_EPOLLS_REQUIRED)
            return NULL;
        no_exception(PyList_Append(found, TUPLE(process, integer(slot.efd))));
    }
    return found;
}

/* Return the caller's epolls as a list of (process, number), or NULL if it has too many files or /proc fails. */
static Object scan(const struct attempt *attempt, Object process, bool is_required, bool *is_costly)
{
    char path[32];
    snprintf(path, sizeof path, "/proc/%u/fd", attempt->call->raw.pid);
    int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (directory < 0)
        return NULL;
    own(directory);
    Object found = keep(PyList_New(0));
    _Alignas(struct dirent64) char entries[8192];
    ssize_t size;
    long remaining = as_int(SUPPORT(MANY_DESCRIPTORS));
    while ((size = syscall(SYS_getdents64, directory, entries, sizeof entries)) > 0) {
        for (ssize_t at = 0; at < size; at += ((struct dirent64 *)(entries + at))->d_reclen) {
            const char *name = entries + at + offsetof(struct dirent64, d_name);
            if ((*is_costly = !remaining--)) /* Python spreads the cost of such scans, if they can be skipped */
                return is_required ? scan_by_kcmp(attempt, process) : NULL;
            if (*name == '.' || !is_epoll(directory, name))
                continue;
            if (length(found) == max_epolls(is_required))
                return NULL;
            no_exception(PyList_Append(found, TUPLE(process, integer(atoi(name)))));
        }
    }
    close_now(directory);
    return size ? NULL : found;
}

/* Return the process's epolls if they were listed after the last epoll_create(), or else NULL. */
static Object current_epolls(Object epolls, Object process)
{
    Object known = lookup(GET(epolls, _known), process);
    return known && as_int(item(known, 0)) == GET_INT(epolls, _round) ? item(known, 1) : NULL;
}

/* Bring the process's epolls up to date without a scan if possible, as Epolls.containing() does. */
static void refresh(const struct attempt *attempt, Object epolls, Object process)
{
    Object thread = caller_thread(attempt->call), creators = GET(epolls, _creators);
    if (contains(creators, thread)) {
        delete(creators, thread);
        advance_round(epolls);
    }
    if (contains(GET(epolls, _censuses), process) && !current_epolls(epolls, process))
        METHOD(epolls, refresh, thread, integer(attempt->number), integer(attempt->sock));
}

/* Return whether a scan is due but too costly for now, and count the skip, as Epolls.containing() does. */
static bool should_skip_scan(Object epolls, Object process)
{
    Object by_process = GET(epolls, _scan_skips), skips = lookup(by_process, process);
    if (!skips || !as_int(skips) || current_epolls(epolls, process))
        return false;
    store(by_process, process, integer(as_int(skips) - 1));
    return true;
}

/* Return the process's epolls, from a new scan if the program has created one since the last. Return NULL if an earlier
 * epoll is gone, because Python must then look for it in other processes, unless there are none.
 */
static Object candidates_of(const struct attempt *attempt, Object epolls, Object process, bool is_required)
{
    Object found = current_epolls(epolls, process);
    if (found)
        return found;
    Object by_process = GET(epolls, _known), known = lookup(by_process, process);
    bool is_costly = false;
    if (length(by_process) > as_int(SUPPORT(MAX_CACHED_PROCESSES)) ||
        !(found = scan(attempt, process, is_required, &is_costly)))
        return NULL;
    Object previous = known ? item(known, 1) : found;
    for (Py_ssize_t at = 0; at < length(previous); at++) {
        if (no_exception(PySequence_Contains(found, item(previous, at))))
            continue;
        if (!is_required || !is_true(METHOD(epolls, is_alone, caller_thread(attempt->call))))
            return NULL;
        break;
    }
    if (is_costly || contains(GET(epolls, _censuses), process))
        METHOD(epolls, remember, caller_thread(attempt->call), found, Py_True);
    else
        store(by_process, process, TUPLE(GET(epolls, _round), found));
    return found;
}

/* Return 1 if the epoll has the socket, 0 if not, and -1 if it is no longer an epoll or has another file at that
 * number.
 */
static int has_socket(const struct attempt *attempt, int epoll)
{
    struct kcmp_epoll_slot slot = {.efd = (uint32_t)epoll, .tfd = (uint32_t)attempt->number};
    long order = syscall(SYS_kcmp, core.pid, (pid_t)attempt->call->raw.pid, KCMP_EPOLL_TFD, attempt->sock, &slot);
    return order == 0 ? 1 : order < 0 && errno == ENOENT ? 0 : -1;
}

/* Parse the socket's only line in the epoll's fdinfo (proc_pid_fdinfo(5)). Return false if there is not exactly one. */
static bool read_registration(struct attempt *attempt, int epoll)
{
    static char list[1 << 15];
    char wanted[32];
    size_t size = caller_describe(attempt->call, epoll, list, sizeof list);
    const char *inode = strstr(attempt->description, "ino:");
    if (!inode || size == sizeof list - 1 || size > as_unsigned(SUPPORT(EPOLL_LARGE)))
        return false;
    snprintf(wanted, sizeof wanted, " ino:%lx ", strtoul(inode + strlen("ino:"), NULL, 10));
    char *found = strstr(list, wanted);
    if (!found || strstr(found + 1, wanted))
        return false;
    *found = 0;
    const char *line = strrchr(list, '\n');
    int number;
    unsigned events;
    unsigned long data;
    if (!line || sscanf(line, " tfd: %d events: %x data: %lx", &number, &events, &data) != 3)
        return false;
    attempt->registration = (struct epoll_event){.events = events, .data.u64 = data};
    return number == attempt->number && events & EPOLLHUP; /* a fired EPOLLONESHOT lacks EPOLLHUP */
}

/* Search the process's epolls for the socket, and read its registration. */
static enum registered search(struct attempt *attempt, Object epolls, Object candidates, bool crowded)
{
    Object process = caller_process(attempt->call), holder = NULL;
    if (length(candidates) > (crowded ? 0 : as_int(SUPPORT(MANY_EPOLLS))))
        note_slow(attempt, SUPPORT(SLOW_EPOLLS));
    for (Py_ssize_t at = 0; at < length(candidates); at++) {
        Object candidate = item(candidates, at);
        int has =
            as_int(item(candidate, 0)) == as_int(process) ? has_socket(attempt, (int)as_int(item(candidate, 1))) : -1;
        if (has < 0 || (has && holder))
            return UNKNOWN;
        if (has)
            holder = candidate;
    }
    if (!holder)
        return MOVABLE;
    if (contains(GET(epolls, _large), holder) && is_true(METHOD(epolls, should_skip, holder)))
        return IMMOVABLE;
    int epoll = (int)as_int(item(holder, 1));
    if (contains(SUPPORT(never_lent), integer(attempt->number)) || !read_registration(attempt, epoll))
        return UNKNOWN;
    if ((attempt->epoll = caller_copy_epoll(attempt->call, epoll)) < 0)
        return UNKNOWN;
    if (attempt->epoll == attempt->number)
        attempt->epoll = own(fcntl(attempt->epoll, F_DUPFD_CLOEXEC, 0));
    return MOVABLE;
}

/* Return whether a crowded process's epolls can be probed, as Epolls.should_probe() does. */
static bool may_probe(const struct attempt *attempt, Object epolls, Object candidates)
{
    if (!IS(epolls, may_probe) || !length(candidates) || length(candidates) > as_int(SUPPORT(MAX_EPOLLS_SEARCHED)))
        return false;
    long process = as_int(caller_process(attempt->call));
    for (Py_ssize_t at = 0; at < length(candidates); at++)
        if (as_int(item(item(candidates, at), 0)) != process)
            return false;
    return !contains(SUPPORT(never_lent), integer(attempt->number));
}

/* Find the epoll that has the socket. Call attempt_describe() first. A socket that is in no epoll is MOVABLE too.
 * `is_required` means that the socket must be replaced, by attempt_exchange(), so that a costly search cannot be
 * skipped.
 */
enum registered epoll_find(struct attempt *attempt, bool is_required)
{
    Object epolls = GET(attempt->call->program, epolls);
    if (!GET_INT(epolls, _round))
        return MOVABLE;
    if (core.epoll_reader >= 0)
        return epoll_find_by_reader(attempt, epolls, is_required);
    if (is_required && epoll_find_record(attempt))
        return MOVABLE;
    bool crowded = is_crowded(attempt);
    if (crowded && !is_required && IS(epolls, allows_skips))
        return IMMOVABLE;
    Object process = caller_process(attempt->call);
    refresh(attempt, epolls, process);
    if (!is_required && should_skip_scan(epolls, process))
        return IMMOVABLE;
    Object candidates = candidates_of(attempt, epolls, process, is_required);
    if (!candidates)
        return UNKNOWN;
    if (length(candidates) > max_epolls(is_required))
        return IMMOVABLE;
    if (crowded && is_required && may_probe(attempt, epolls, candidates)) {
        attempt->epolls_to_probe = candidates;
        return MOVABLE;
    }
    return search(attempt, epolls, candidates, crowded);
}

/* Finish what epoll_find() has begun. Call this once the caller has `ours`. */
void epoll_correct(const struct attempt *attempt, int ours)
{
    if (attempt->is_read)
        epoll_correct_by_reader(attempt, ours);
    else
        epoll_follow_record(attempt, ours);
}

/* Raises unless each epoll lacks the caller's old socket, which must be listening (trap/inspection/epoll_probe.py). */
static void probe(void *argument)
{
    struct attempt trial = *(const struct attempt *)argument;
    for (Py_ssize_t at = 0; at < length(trial.epolls_to_probe); at++) {
        int copy = checked(caller_copy_epoll(trial.call, (int)as_int(item(item(trial.epolls_to_probe, at), 1))));
        trial.epoll = copy == trial.number ? own(fcntl(copy, F_DUPFD_CLOEXEC, 0)) : copy;
        epoll_change(&trial, EPOLL_CTL_ADD, trial.sock);
        epoll_change(&trial, EPOLL_CTL_DEL, trial.sock);
    }
}

struct replacement {
    struct attempt attempt;
    int ours;
};

/* Move the old socket's registrations to a replacement that the caller already has. */
static void search_and_move(void *argument)
{
    struct replacement *replacement = argument;
    struct attempt *attempt = &replacement->attempt;
    Object epolls = GET(attempt->call->program, epolls);
    if (search(attempt, epolls, attempt->epolls_to_probe, true) == MOVABLE) {
        epoll_change(attempt, EPOLL_CTL_ADD, replacement->ours);
        epoll_change(attempt, EPOLL_CTL_DEL, attempt->sock);
    } else {
        METHOD(epolls, move, call_object(attempt->call), integer(attempt->number), integer(attempt->sock),
               integer(replacement->ours));
    }
}

/* Move the old socket's registrations unless a probe finds none, as Epolls.probe_and_move() does. Call this once the
 * caller has `ours`.
 */
void epoll_probe_and_move(struct attempt *attempt, int ours)
{
    bool is_listening = !listen(attempt->sock, 0);
    bool is_done = is_listening && in_scope(probe, attempt);
    if (!is_done) {
        PyErr_Clear();
        is_done = in_scope(search_and_move, &(struct replacement){*attempt, ours});
    }
    if (is_listening) /* this wakes the epolls that have the socket, so it comes last */
        shutdown(attempt->sock, SHUT_RDWR);
    if (!is_done)
        leave_scope();
}
