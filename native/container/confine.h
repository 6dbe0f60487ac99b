/* The confinement steps that a process can apply only to itself. The container's init and the launcher share them.
 *
 * `mark` is the last argument of each call: a container's seccomp profile allows the calls that carry it
 * (features/containers/runtime/profile.py). Each function returns -1 and sets errno on failure.
 */
#pragma once
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { FAILED = 125, NOT_EXECUTABLE = 126, NOT_FOUND = 127 };
enum { LANDLOCK_CREATE_RULESET = 444, LANDLOCK_RESTRICT_SELF = 446, LANDLOCK_CONNECT_TCP = 1 << 1 };

static inline int marked_call(long number, long first, long second, long third, uint64_t mark)
{
    return (int)syscall(number, first, second, third, 0L, 0L, mark);
}

/* Create a network namespace. `others` holds the CLONE_NEW* flags of further namespaces. */
static inline int unshare_network(int others, uint64_t mark)
{
    return marked_call(SYS_unshare, CLONE_NEWNET | others, 0, 0, mark);
}

static inline int deny_tcp_connect(uint64_t mark)
{
    uint64_t handled[2] = {0, LANDLOCK_CONNECT_TCP};
    int ruleset = marked_call(LANDLOCK_CREATE_RULESET, (long)handled, sizeof handled, 0, mark);
    if (ruleset < 0 || marked_call(LANDLOCK_RESTRICT_SELF, ruleset, 0, 0, mark))
        return -1;
    return close(ruleset);
}

/* Returns the filter's listener. One more instruction follows the code. Its operand has further flags, which the switch
 * has chosen (linux/syscalls/seccomp.py). It is zero under a switch that sends none. */
static inline int install_filter(struct sock_filter *code, size_t length, uint64_t mark)
{
    struct sock_fprog program = {(unsigned short)length, code};
    long flags = (long)(SECCOMP_FILTER_FLAG_NEW_LISTENER | code[length].k);
    return marked_call(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, (long)&program, mark);
}
