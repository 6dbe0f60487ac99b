/* Receives and answers trapped calls with seccomp_unotify(2). linux/syscalls/seccomp.py explains the details. */
#include "seccomp.h"

#include <sys/ioctl.h>

/* Call ioctl(2) on the listener. The C libraries' functions disagree about the type of the request. */
static int control(const struct call *call, unsigned long request, const void *argument)
{
#ifdef __GLIBC__
    return ioctl(call->listener, request, argument);
#else
    return ioctl(call->listener, (int)request, argument);
#endif
}

bool call_receive(struct call *call)
{
    struct call_record *record = first_record(call);
    memset(record, 0, sizeof *record);
    if (control(call, SECCOMP_IOCTL_NOTIF_RECV, &record->raw))
        return false;
    call->raw = record->raw;
    return true;
}

bool call_is_pending(const struct call *call)
{
    return control(call, SECCOMP_IOCTL_NOTIF_ID_VALID, &call->raw.id) == 0;
}

static bool respond(const struct call *call, int value, int error, uint32_t flags)
{
    struct seccomp_notif_resp response = {.id = call->raw.id, .val = value, .error = -error, .flags = flags};
    return control(call, SECCOMP_IOCTL_NOTIF_SEND, &response) == 0;
}

bool call_send(const struct call *call, int value, int error) { return respond(call, value, error, 0); }
bool call_send_continue(const struct call *call) { return respond(call, 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE); }

static int add_descriptor(const struct call *call, uint32_t flags, int ours, int number, bool cloexec)
{
    struct seccomp_notif_addfd addition = {
        .id = call->raw.id,
        .flags = flags,
        .srcfd = (uint32_t)ours,
        .newfd = (uint32_t)number,
        .newfd_flags = cloexec ? O_CLOEXEC : 0,
    };
    record_woken(call);
    return control(call, SECCOMP_IOCTL_NOTIF_ADDFD, &addition);
}

/* Install our descriptor at the caller's number. The call still needs an answer. */
int call_replace(const struct call *call, int ours, int number, bool cloexec)
{
    return add_descriptor(call, SECCOMP_ADDFD_FLAG_SETFD, ours, number, cloexec) < 0 ? errno : 0;
}

/* Give the caller a new descriptor and answer with its number, in one atomic step. */
int call_hand_over(const struct call *call, int ours, bool cloexec)
{
    return add_descriptor(call, SECCOMP_ADDFD_FLAG_SEND, ours, 0, cloexec) < 0 ? errno : 0;
}

/* Give the caller a new descriptor, and return its number or a negative errno. The call still needs an answer. */
int call_install(const struct call *call, int ours, bool cloexec)
{
    int number = add_descriptor(call, 0, ours, 0, cloexec);
    return number < 0 ? -errno : number;
}
