/* Records and moves registrations under --trap-epoll, as trap/inspection/epoll_records.py does. */
#include "transports.h"

#include <sys/stat.h>

struct record {
    int epoll, number;
    uint64_t events, data;
};

static Object records_of(const struct call *call) { return GET(GET(call->program, epolls), records); }

/* Record an epoll_ctl(), and let it continue. */
bool handle_epoll_ctl(struct call *call)
{
    static const char SOCKET_LINK[] = "socket:[";
    Object records = records_of(call), by_inode = GET(records, by_inode);
    if (!IS(records, is_enabled) || length(by_inode) >= GET_INT(records, limit))
        return false;
    char path[48], link[32] = {0};
    snprintf(path, sizeof path, "/proc/%u/fd/%d", call->raw.pid, INT_ARGUMENT(call, 2));
    if (readlink(path, link, sizeof link - 1) < 0)
        return false;
    if (!strncmp(link, SOCKET_LINK, strlen(SOCKET_LINK))) {
        Object inode = unsigned_integer(strtoull(link + strlen(SOCKET_LINK), NULL, 10)), entry = Py_None;
        struct epoll_event event;
        if (INT_ARGUMENT(call, 1) == EPOLL_CTL_ADD && !contains(by_inode, inode) &&
            caller_read(call, ARGUMENT(call, 3), &event, sizeof event) &&
            !(event.events & (EPOLLONESHOT | EPOLLWAKEUP))) {
            struct record record = {INT_ARGUMENT(call, 0), INT_ARGUMENT(call, 2), event.events, event.data.u64};
            entry = bytes_of(&record, sizeof record);
        }
        store(by_inode, inode, entry);
    }
    call_continue(call);
    return true;
}

/* Return the record of the caller's socket, None if it is in doubt, or NULL if no call has named it. */
static Object entry_of(const struct attempt *attempt)
{
    Object by_inode = GET(records_of(attempt->call), by_inode);
    const char *inode = length(by_inode) ? strstr(attempt->description, "ino:") : NULL;
    return inode ? lookup(by_inode, unsigned_integer(strtoull(inode + strlen("ino:"), NULL, 10))) : NULL;
}

/* Return whether the socket has a record, and then leave its move to epoll_follow_record(). */
bool epoll_find_record(struct attempt *attempt)
{
    Object entry = entry_of(attempt);
    if (!entry || entry == Py_None || contains(SUPPORT(never_lent), integer(attempt->number)))
        return false;
    struct record record;
    copy_bytes(&record, sizeof record, entry);
    return attempt->is_recorded = record.number == attempt->number;
}

/* Move a recorded registration to `ours`. Return false if the kernel does not have it. */
static bool move_recorded(const struct attempt *attempt, Object entry, int ours)
{
    struct record record;
    copy_bytes(&record, sizeof record, entry);
    struct attempt recorded = *attempt;
    if ((recorded.epoll = caller_copy_epoll(attempt->call, record.epoll)) < 0)
        return false;
    if (recorded.epoll == attempt->number)
        recorded.epoll = own(fcntl(recorded.epoll, F_DUPFD_CLOEXEC, 0));
    recorded.registration = (struct epoll_event){.events = (uint32_t)record.events, .data.u64 = record.data};
    if (epoll_try_change(&recorded, EPOLL_CTL_DEL, attempt->sock) < 0)
        return false;
    epoll_change(&recorded, EPOLL_CTL_ADD, ours);
    return true;
}

/* Give `ours` its entry, and the registration that epoll_find_record() has found. Call this once the caller has it. */
void epoll_follow_record(const struct attempt *attempt, int ours)
{
    const struct call *call = attempt->call;
    Object entry = entry_of(attempt), records = records_of(call), by_inode = GET(records, by_inode);
    if (attempt->is_recorded && !(entry && entry != Py_None && move_recorded(attempt, entry, ours))) {
        METHOD(GET(call->program, epolls), move, call_object(call), integer(attempt->number), integer(attempt->sock),
               integer(ours));
    } else if (entry) {
        struct stat status;
        checked(fstat(ours, &status));
        store(by_inode, unsigned_integer(status.st_ino), attempt->is_recorded ? entry : Py_None);
        if (length(by_inode) > GET_INT(records, limit))
            UPKEEP(records, renew, caller_thread(call));
    }
}
