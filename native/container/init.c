/* appswitch-init FD CMD [ARG]...: runs in a container before its program.
 *
 * It does what a process can only do to itself: a new network namespace, Landlock's rule, the seccomp filter. Then it
 * waits for the switch, gives back the capabilities that it was lent, and becomes CMD. It opens no file of the image.
 * FD is a socket to the switch; container/init.py is the other side. The next two descriptors are ours, too.
 */
#define _GNU_SOURCE
#include "confine.h"
#include <errno.h>
#include <linux/capability.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char HIDDEN[] = "APPSWITCH_HIDDEN_";

static struct {
    uint64_t bounding, effective, permitted, inheritable, ambient; /* what runc would have left the program */
    uint64_t mark;                                                 /* see container/profile.py */
    uint32_t landlock, length;
    struct sock_filter filter[BPF_MAXINSNS];
} order;

/* Where a failure is told: to the switch, and later to standard error. */
static int report;

static _Noreturn void fail(const char *what)
{
    dprintf(report, "appswitch-init cannot %s (%s)\n", what, strerror(errno));
    _exit(FAILED);
}

/* Returns the filter's listener. */
static int confine(void)
{
    if (unshare_network(0, order.mark))
        fail("make a network namespace");
    if (order.landlock && deny_tcp_connect(order.mark))
        fail("apply Landlock's rule");
    int listener = install_filter(order.filter, order.length, order.mark);
    if (listener < 0)
        fail("install the seccomp filter");
    return listener;
}

static void give_back(void)
{
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[2];
    if (syscall(SYS_capget, &header, sets) || prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0L, 0L, 0L))
        fail("give capabilities back");
    for (long number = 0; number < 64; number++) /* EINVAL: the kernel has none of this number */
        if (!(order.bounding >> number & 1) && prctl(PR_CAPBSET_DROP, number, 0L, 0L, 0L) && errno != EINVAL)
            fail("give capabilities back");
    for (int half = 0; half < 2; half++) {
        sets[half].effective &= (uint32_t)(order.effective >> 32 * half);
        sets[half].permitted &= (uint32_t)(order.permitted >> 32 * half);
        sets[half].inheritable &= (uint32_t)(order.inheritable >> 32 * half);
    }
    if (syscall(SYS_capset, &header, sets))
        fail("give capabilities back");
    for (long number = 0; number < 64; number++) /* runc, too, leaves out what cannot be raised */
        if (order.ambient >> number & 1)
            prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, number, 0L, 0L);
}

static void restore_environment(void)
{
    for (char **entry = environ; *entry; entry++)
        if (!strncmp(*entry, HIDDEN, sizeof HIDDEN - 1))
            *entry += sizeof HIDDEN - 1;
}

int main(int argc, char **argv)
{
    if (argc < 3)
        return FAILED;
    int to_switch = report = atoi(argv[1]);
    close(to_switch + 1); /* the socket's other end: now a read ends when the switch has gone */
    close(to_switch + 2); /* this program */
    if (read(to_switch, &order, sizeof order) <= 0)
        return FAILED; /* the runtime says why */
    int listener = confine();
    char go;
    if (dprintf(to_switch, "%d", listener) < 0 || read(to_switch, &go, 1) != 1)
        return FAILED;
    /* In this order: the container's processes cannot look into one that has more capabilities than they. */
    close(listener);
    close(to_switch);
    report = STDERR_FILENO;
    give_back();
    restore_environment();
    execvp(argv[2], argv + 2);
    int code = errno == ENOENT ? NOT_FOUND : NOT_EXECUTABLE;
    dprintf(report, "appswitch: %s: %s\n", argv[2], code == NOT_FOUND ? "not found in the container" : strerror(errno));
    return code;
}
