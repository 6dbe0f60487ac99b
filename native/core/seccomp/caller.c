/* Accesses the caller's memory and descriptors, as trap/program.py does. No pointer or length of a call is trusted. */
#include "seccomp.h"

#include <linux/kcmp.h>
#include <sys/stat.h>
#include <sys/uio.h>

enum { FIELDS = Call_a5 + 1 };

Object call_object(const struct call *call)
{
    const struct seccomp_data *data = &call->raw.data;
    Object fields[FIELDS] = {
        [Call_id] = unsigned_integer(call->raw.id), [Call_tid] = caller_thread(call),
        [Call_flags] = integer(call->raw.flags),    [Call_nr] = integer(data->nr),
        [Call_arch] = integer(data->arch),          [Call_ip] = unsigned_integer(data->instruction_pointer),
    };
    for (int index = Call_a0; index < FIELDS; index++)
        fields[index] = unsigned_integer(data->args[index - Call_a0]);
    return named_tuple(SUPPORT(Call), fields, FIELDS);
}

struct call call_from(Object program, Object object)
{
    uint64_t fields[FIELDS];
    for (int index = 0; index < FIELDS; index++)
        fields[index] = as_unsigned(item(object, index));
    struct call call = {
        .program = program,
        .listener = (int)GET_INT(GET(program, generator), fd),
        .raw = {fields[Call_id],
                (uint32_t)fields[Call_tid],
                (uint32_t)fields[Call_flags],
                {(int)fields[Call_nr], (uint32_t)fields[Call_arch], fields[Call_ip], {0}}},
    };
    memcpy(call.raw.data.args, fields + Call_a0, sizeof call.raw.data.args);
    return call;
}

Object caller_process(const struct call *call)
{
    Object thread = caller_thread(call), known = lookup(GET(call->program, _groups), thread);
    return known ? known : METHOD(call->program, group, thread);
}

/* Duplicate any descriptor. Python opens the pidfd at a thread's first call, and raises any error. */
static int copy_unchecked(const struct call *call, int number, bool may_be_closed)
{
    Object pidfd = lookup(GET(call->program, _pidfds), caller_thread(call));
    long copy = pidfd ? syscall(SYS_pidfd_getfd, as_int(pidfd), number, 0) : -1;
    if (pidfd && copy < 0 && errno == EBADF && may_be_closed)
        return -1;
    return (int)(copy >= 0 ? copy : as_int(METHOD(call->program, copy, call_object(call), integer(number))));
}

/* Own a copy of unknown kind, or a harmless file in its place, because closing it may block. */
static int own_harmless(int copy) { return own(as_int(PYTHON(harmless_copy, integer(copy)))); }

/* Duplicate a descriptor that is usually a socket. `cookie` is set only if it is one. */
static int copy_descriptor(const struct call *call, int number, bool may_be_closed, uint64_t *cookie)
{
    int copy = copy_unchecked(call, number, may_be_closed);
    if (copy < 0)
        return -1;
    return getsockopt(copy, SOL_SOCKET, SO_COOKIE, cookie, &(socklen_t){sizeof *cookie}) ? own_harmless(copy)
                                                                                         : own(copy);
}

/* Return whether a link in /proc, relative to `directory`, is that of an epoll. */
bool is_epoll(int directory, const char *name)
{
    static const char LINK[] = "anon_inode:[eventpoll]";
    char link[sizeof LINK];
    return readlinkat(directory, name, link, sizeof link) == sizeof LINK - 1 && !memcmp(link, LINK, sizeof LINK - 1);
}

/* Duplicate the caller's descriptor `number` if that is an epoll. Return -1 otherwise. */
int caller_copy_epoll(const struct call *call, int number)
{
    int copy = copy_unchecked(call, number, true);
    if (copy < 0)
        return -1;
    char path[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", copy);
    if (is_epoll(AT_FDCWD, path))
        return own(copy);
    close_now(own_harmless(copy));
    return -1;
}

/* Duplicate one of the caller's descriptors. Raises if it is not open. */
int caller_copy(const struct call *call, int number) { return copy_descriptor(call, number, false, &(uint64_t){0}); }

static int copy_socket(const struct call *call, bool may_be_closed, Object *cookie)
{
    uint64_t known = 0;
    int copy = copy_descriptor(call, INT_ARGUMENT(call, 0), may_be_closed, &known);
    if (copy < 0)
        *cookie = NULL;
    else
        *cookie = known ? unsigned_integer(known) : cookie_of(copy);
    return copy;
}

/* Duplicate the socket in the call's first argument, and set its cookie. Raises if that is no open socket. */
int caller_copy_socket(const struct call *call, Object *cookie) { return copy_socket(call, false, cookie); }

/* Do the same, but return -1 if the descriptor is not open. */
int caller_copy_socket_if_open(const struct call *call, Object *cookie) { return copy_socket(call, true, cookie); }

/* Return the caller's process if that is known and has the same descriptors, or else the thread. Threads thus share the
 * cached files, which a program such as Go's would otherwise need for each pair of a thread and a number.
 */
static Object descriptor_owner(const struct call *call)
{
    Object thread = caller_thread(call), process = lookup(GET(call->program, _groups), thread);
    if (!process || as_int(process) == as_int(thread))
        return thread;
    return syscall(SYS_kcmp, as_int(process), as_int(thread), KCMP_FILES, 0, 0) ? thread : process;
}

/* Close a cached file of /proc. */
static void forget_file(Object files, Object key)
{
    close((int)as_int(lookup(files, key)));
    delete(files, key);
}

/* Cache an open file of /proc in place of the oldest, and return it. */
static int cache_file(Object files, Object key, int file)
{
    Object oldest;
    if (length(files) >= as_int(SUPPORT(MAX_FDINFO_FILES)) && PyDict_Next(files, &(Py_ssize_t){0}, &oldest, NULL))
        forget_file(files, keep(new_reference(oldest)));
    store(files, key, integer(file));
    return disown(file);
}

/* Open and cache the fdinfo file for `key`, which is (thread, number). */
static int open_file(Object files, Object key)
{
    char path[48];
    snprintf(path, sizeof path, "/proc/%ld/fdinfo/%ld", as_int(item(key, 0)), as_int(item(key, 1)));
    return cache_file(files, key, own(open(path, O_RDONLY | O_CLOEXEC)));
}

/* Read /proc's fdinfo for one of the caller's descriptors into a string, and return its length. */
size_t caller_describe(const struct call *call, int number, char *text, size_t capacity)
{
    Object files = GET(call->program, _fdinfo);
    bool is_full = length(files) >= as_int(SUPPORT(MAX_FDINFO_FILES)); /* only then is sharing worth its system call */
    Object key = TUPLE(is_full ? descriptor_owner(call) : caller_thread(call), integer(number));
    Object file = lookup(files, key);
    ssize_t size = file ? pread((int)as_int(file), text, capacity - 1, 0) : -1;
    if (size < 0) {
        if (file) /* that thread has exited, and its id was reused */
            forget_file(files, key);
        size = checked(pread(open_file(files, key), text, capacity - 1, 0));
    }
    text[size] = 0;
    return (size_t)size;
}

/* Return whether a process of the program is known to have only one thread. Each thread is a link to /proc/PID/task. */
bool has_one_thread(Object program, Object process)
{
    enum { LINKS_WITHOUT_THREADS = 2 };
    Object files = GET(program, _fdinfo), cached = lookup(files, process);
    struct stat threads;
    if (cached) {
        if (!fstat((int)as_int(cached), &threads) && threads.st_nlink > LINKS_WITHOUT_THREADS)
            return threads.st_nlink == LINKS_WITHOUT_THREADS + 1;
        forget_file(files, process); /* that process has exited, and its id was reused */
    }
    char path[32];
    snprintf(path, sizeof path, "/proc/%ld/task", as_int(process));
    int directory = open(path, O_PATH | O_CLOEXEC);
    return directory >= 0 && !fstat(cache_file(files, process, own(directory)), &threads) &&
           threads.st_nlink == LINKS_WITHOUT_THREADS + 1;
}

static bool read_memory(const struct call *call, uint64_t address, void *to, size_t size)
{
    struct iovec ours = {to, size}, theirs = {(void *)address, size};
    return process_vm_readv((pid_t)call->raw.pid, &ours, 1, &theirs, 1, 0) == (ssize_t)size;
}

/* Read the caller's memory, then check that the call is still pending: an interrupted thread reuses that memory. */
bool caller_read(const struct call *call, uint64_t address, void *to, size_t size)
{
    return read_memory(call, address, to, size) && call_is_pending(call);
}

/* Write a value into the buffer of argument `index`, whose size the next argument points to. With `report_full_size`,
 * the value's true size is written back even if the buffer is too short. Return an errno, ENOENT if the call was
 * cancelled.
 */
static int write_sized(const struct call *call, int index, const void *data, size_t size, bool report_full_size)
{
    int capacity;
    if (!read_memory(call, ARGUMENT(call, index + 1), &capacity, sizeof capacity))
        return call_is_pending(call) ? EFAULT : ENOENT;
    if (!call_is_pending(call))
        return ENOENT;
    if (capacity < 0)
        return EINVAL;
    size_t part = size < (size_t)capacity ? size : (size_t)capacity;
    int reported = (int)(report_full_size ? size : part);
    struct iovec ours[] = {{(void *)data, part}, {&reported, sizeof reported}};
    struct iovec theirs[] = {{(void *)ARGUMENT(call, index), part},
                             {(void *)ARGUMENT(call, index + 1), sizeof reported}};
    return process_vm_writev((pid_t)call->raw.pid, ours, 2, theirs, 2, 0) == (ssize_t)(part + sizeof reported) ? 0
                                                                                                               : EFAULT;
}

/* Write an option's value as getsockopt() does. */
int caller_write_value(const struct call *call, const void *value, size_t size)
{
    return write_sized(call, 3, value, size, false);
}

/* Write an address as accept(), getsockname() and getpeername() do. */
int caller_write_name(const struct call *call, int family, struct name name, uint32_t scope)
{
    union address address;
    socklen_t size = name_encode(&address, family, name);
    if (family == AF_INET6)
        address.v6.sin6_scope_id = scope;
    return write_sized(call, 1, &address, size, true);
}
