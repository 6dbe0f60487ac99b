/* Finds a socket's epoll registration with the epoll reader, as trap/inspection/epolls_by_reader.py does. */
#include "transports.h"

#include <linux/bpf.h>

/* The program's context, as in linux/bpf/epoll_reader/reader.py. */
enum { MAX_REGISTRATIONS = 4, UNRELIABLE = -1 };
struct reading {
    int fd, count;
    uint64_t references, identity;
    struct registration {
        uint64_t epoll;
        int number;
        uint32_t events;
        uint64_t data;
    } registrations[MAX_REGISTRATIONS];
};

static struct reading read_file(int fd)
{
    struct reading reading = {.fd = fd, .count = UNRELIABLE};
    union bpf_attr run;
    memset(&run, 0, sizeof run);
    run.test.prog_fd = (uint32_t)core.epoll_reader;
    run.test.ctx_in = (uintptr_t)&reading;
    run.test.ctx_size_in = sizeof reading;
    if (syscall(SYS_bpf, BPF_PROG_TEST_RUN, &run, sizeof run) < 0)
        reading.count = UNRELIABLE;
    return reading;
}

/* Return the number of references to a file, or 0 if that is unknown. */
long reference_count(int fd)
{
    if (core.epoll_reader < 0)
        return 0;
    struct reading reading = read_file(fd);
    return reading.count == UNRELIABLE ? 0 : (long)reading.references;
}

/* Return a copy of the caller's descriptor `number` if that is the epoll with this identity, and otherwise -1. */
static int copy_if_epoll(const struct attempt *attempt, long number, uint64_t identity)
{
    int copy = caller_copy_epoll(attempt->call, (int)number);
    if (copy < 0 || read_file(copy).identity == identity)
        return copy;
    close_now(copy);
    return -1;
}

/* Like epoll_find(), at a cost that does not depend on the size or the number of the epolls. */
enum registered epoll_find_by_reader(struct attempt *attempt, Object epolls, bool is_required)
{
    struct reading reading = read_file(attempt->sock);
    struct registration found = reading.registrations[0];
    attempt->is_read = true;
    if (reading.count == 0)
        return MOVABLE;
    if (reading.count != 1 || found.number != attempt->number || !(found.events & EPOLLHUP) ||
        contains(SUPPORT(never_lent), integer(attempt->number)))
        return UNKNOWN;
    Object identity = unsigned_integer(found.epoll), known = lookup(GET(epolls, _numbers), identity);
    int epoll = known ? copy_if_epoll(attempt, as_int(known), found.epoll) : -1;
    if (epoll < 0) {
        Object number = integer(attempt->number);
        long opened = as_int(METHOD(epolls, open, call_object(attempt->call), identity, number, integer(attempt->sock),
                                    number, boolean(!is_required)));
        if (opened < 0)
            return is_required ? UNKNOWN : IMMOVABLE;
        epoll = own(opened);
    }
    attempt->epoll = epoll == attempt->number ? own(fcntl(epoll, F_DUPFD_CLOEXEC, 0)) : epoll;
    attempt->epoll_identity = found.epoll;
    attempt->registration = (struct epoll_event){.events = found.events, .data.u64 = found.data};
    return MOVABLE;
}

/* Call this once the caller has `ours`. If another thread has changed the old socket's registration since it was read,
 * Python repeats that change for the new socket.
 */
void epoll_correct_by_reader(const struct attempt *attempt, int ours)
{
    struct reading reading = read_file(attempt->sock);
    struct registration copied = {attempt->epoll_identity, attempt->number, attempt->registration.events,
                                  attempt->registration.data.u64};
    int count = attempt->epoll >= 0;
    if (reading.count == count && (!count || !memcmp(reading.registrations, &copied, sizeof copied)))
        return;
    Object program = attempt->call->program, call = call_object(attempt->call), old = integer(attempt->sock);
    if (count)
        PYTHON(correct_registration, program, call, old, integer(ours), unsigned_integer(copied.epoll),
               integer(copied.number), unsigned_integer(copied.events), unsigned_integer(copied.data));
    else
        PYTHON(correct_registration, program, call, old, integer(ours));
}
