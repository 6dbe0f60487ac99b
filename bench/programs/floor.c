/* `floor FILTER COMMAND...` runs a command under a seccomp filter, with a handler that lets each trapped call continue.
 * For each TCP connect() and accept() it first installs a descriptor, as a switch must. That is the caller's own socket,
 * so nothing changes. FILTER is a file of struct sock_filter.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <unistd.h>

#ifndef SECCOMP_IOCTL_NOTIF_SET_FLAGS
#define SECCOMP_IOCTL_NOTIF_SET_FLAGS SECCOMP_IOW(4, __u64)
#define SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP 1
#endif

/* The priority of the switch's workers. */
enum { NICE = -10 };

static int install(const char *path)
{
    static struct sock_filter instructions[BPF_MAXINSNS];
    FILE *file = fopen(path, "re");
    if (!file)
        err(1, "%s", path);
    struct sock_fprog program = {.filter = instructions};
    program.len = fread(instructions, sizeof instructions[0], BPF_MAXINSNS, file);
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    if (listener < 0)
        err(1, "cannot install the filter");
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SET_FLAGS, SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP); /* fails before Linux 6.6 */
    return listener;
}

/* Return a copy of the socket of a call, or -1. Before Linux 6.9 this works only for a process's main thread. */
static int copy_socket(const struct seccomp_notif *call)
{
    static struct {
        unsigned thread;
        int pidfd;
    } known[64];
    __auto_type entry = &known[call->pid % 64];
    if (entry->thread != call->pid) {
        if (entry->thread)
            close(entry->pidfd);
        entry->thread = call->pid;
        if ((entry->pidfd = syscall(SYS_pidfd_open, call->pid, O_EXCL /* PIDFD_THREAD */)) < 0)
            entry->pidfd = syscall(SYS_pidfd_open, call->pid, 0);
    }
    return syscall(SYS_pidfd_getfd, entry->pidfd, (int)call->data.args[0], 0);
}

static bool will_be_accepted(int sock)
{
    return poll(&(struct pollfd){.fd = sock, .events = POLLIN}, 1, 0) > 0 || !(fcntl(sock, F_GETFL) & O_NONBLOCK);
}

/* Replace the socket of a call by itself, if the call will make a TCP connection. */
static void hand_over(int listener, const struct seccomp_notif *call)
{
    bool accepts = call->data.nr == SYS_accept || call->data.nr == SYS_accept4;
    int sock = accepts || call->data.nr == SYS_connect ? copy_socket(call) : -1;
    if (sock < 0)
        return;
    char protocol[32] = "";
    fgetxattr(sock, "system.sockprotoname", protocol, sizeof protocol); /* our own getsockopt() would be trapped */
    if (!strncmp(protocol, "TCP", 3) && (!accepts || will_be_accepted(sock))) {
        struct seccomp_notif_addfd addition = {call->id, SECCOMP_ADDFD_FLAG_SETFD, sock, call->data.args[0], O_CLOEXEC};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_ADDFD, &addition);
    }
    close(sock);
}

/* Answer calls until the parent exits. */
static int serve(int listener, pid_t parent)
{
    close(STDOUT_FILENO);
    close(STDERR_FILENO);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    setpriority(PRIO_PROCESS, 0, NICE);
    if (getppid() != parent)
        return 0;
    for (;;) {
        struct seccomp_notif call = {0};
        if (!ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            hand_over(listener, &call);
            struct seccomp_notif_resp answer = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            /* The filter refuses io_uring_enter(), so a program must not get a ring, as under a switch. */
            if (call.data.nr == SYS_io_uring_setup)
                answer = (struct seccomp_notif_resp){.id = call.id, .error = -ENOSYS};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
        } else if (errno != EINTR && errno != ENOENT) {
            return 1;
        }
    }
}

int main(int count, char **arguments)
{
    if (count < 3)
        errx(2, "usage: floor FILTER COMMAND...");
    int listener = install(arguments[1]);
    pid_t parent = getpid(), handler = fork();
    if (handler < 0)
        err(1, "fork");
    if (handler == 0)
        return serve(listener, parent);
    execvp(arguments[2], &arguments[2]);
    err(127, "%s", arguments[2]);
}
