/* appswitch-init FD CMD [ARG]...: runs in a container before its program.
 *
 * It joins or creates a network namespace, and applies the seccomp filter and, on request, the Landlock rule. Then it
 * waits for the switch, drops the extra capabilities that it was given, and executes CMD. It opens no file of the
 * image. FD is a socket to the switch (features/containers/runtime/init.py). The next two descriptors are also ours.
 */
#define _GNU_SOURCE
#include "confine.h"
#include <errno.h>
#include <limits.h>
#include <linux/capability.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char HIDDEN[] = "APPSWITCH_HIDDEN_";

static struct {
    uint64_t bounding, effective, permitted, inheritable, ambient; /* the capabilities that runc would give */
    uint64_t mark;                                                 /* see features/containers/runtime/profile.py */
    uint32_t landlock, length;
    struct sock_filter filter[BPF_MAXINSNS];
} config;

/* The descriptor for error messages: first the socket to the switch, later standard error. */
static int error_fd;

static _Noreturn void fail(const char *what)
{
    dprintf(error_fd, "appswitch-init cannot %s (%s)\n", what, strerror(errno));
    _exit(FAILED);
}

/* Read the switch's request. Returns the descriptor of the network namespace to join, or -1. */
static int read_config(int to_switch)
{
    int shared = -1;
    _Alignas(struct cmsghdr) char ancillary[CMSG_SPACE(sizeof shared)];
    struct iovec data = {&config, sizeof config};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = ancillary, .msg_controllen = sizeof ancillary};
    ssize_t size = recvmsg(to_switch, &message, 0);
    if (size > 0 && CMSG_FIRSTHDR(&message))
        memcpy(&shared, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof shared);
    if (size < 0) /* the container's seccomp profile may forbid recvmsg() */
        size = read(to_switch, &config, sizeof config);
    if (size <= 0)
        _exit(FAILED); /* the runtime reports the reason */
    return shared;
}

/* Return 0 if the file may be executable, or else the errno that execve() would give. */
static int check_file(const char *path)
{
    struct stat file;
    if (stat(path, &file) || access(path, X_OK))
        return errno == ENOENT || errno == ENOTDIR || errno == EACCES ? errno : 0;
    return S_ISDIR(file.st_mode) ? EACCES : 0;
}

/* Return why the command cannot be executed, or NULL. Engines derive their exit codes from these words of runc's. */
static const char *check_command(const char *name)
{
    const char *folders = getenv("PATH");
    if (strchr(name, '/')) {
        int error = check_file(name);
        return !error ? NULL : error == EACCES ? "permission denied" : "no such file or directory";
    }
    for (const char *end; folders; folders = end + 1) {
        char path[PATH_MAX];
        end = strchrnul(folders, ':');
        snprintf(path, sizeof path, "%.*s%s%s", (int)(end - folders), folders, end > folders ? "/" : "", name);
        if (!check_file(path))
            break;
        if (!*end)
            return "executable file not found in $PATH";
    }
    return NULL;
}

/* Enter a network namespace and close its descriptor. An exec is already there, and its profile may forbid setns(). */
static bool join_network(int shared)
{
    struct stat wanted, current;
    bool is_there = !fstat(shared, &wanted) && !stat("/proc/self/ns/net", &current) && wanted.st_ino == current.st_ino;
    bool joined = is_there || !marked_call(SYS_setns, shared, CLONE_NEWNET, 0, config.mark);
    close(shared);
    return joined;
}

/* Returns the filter's listener. The switch sees whether the namespace `shared` could be joined. */
static int confine(int shared)
{
    if ((shared < 0 || !join_network(shared)) && unshare_network(0, config.mark))
        fail("make a network namespace");
    if (config.landlock && deny_tcp_connect(config.mark))
        fail("apply Landlock's rule");
    int listener = install_filter(config.filter, config.length, config.mark);
    if (listener < 0)
        fail("install the seccomp filter");
    return listener;
}

static void drop_capabilities(void)
{
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[2];
    if (syscall(SYS_capget, &header, sets) || prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0L, 0L, 0L))
        fail("give capabilities back");
    for (long number = 0; number < 64; number++) /* EINVAL means that the kernel has no such capability */
        if (!(config.bounding >> number & 1) && prctl(PR_CAPBSET_DROP, number, 0L, 0L, 0L) && errno != EINVAL)
            fail("give capabilities back");
    for (int half = 0; half < 2; half++) {
        sets[half].effective &= (uint32_t)(config.effective >> 32 * half);
        sets[half].permitted &= (uint32_t)(config.permitted >> 32 * half);
        sets[half].inheritable &= (uint32_t)(config.inheritable >> 32 * half);
    }
    if (syscall(SYS_capset, &header, sets))
        fail("give capabilities back");
    for (long number = 0; number < 64; number++) /* runc also skips those that cannot be raised */
        if (config.ambient >> number & 1)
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
    int to_switch = error_fd = atoi(argv[1]);
    close(to_switch + 1); /* the socket's peer; closing it lets a read return when the switch exits */
    close(to_switch + 2); /* this program */
    int shared = read_config(to_switch);
    const char *problem = check_command(argv[2]);
    if (problem) {
        dprintf(to_switch, "exec: %.128s: %s", argv[2], problem);
        return FAILED;
    }
    int listener = confine(shared);
    char go;
    if (dprintf(to_switch, "%d", listener) < 0 || read(to_switch, &go, 1) != 1)
        return FAILED;
    /* Close these before dropping capabilities: until then, the container's processes cannot inspect this one. */
    close(listener);
    close(to_switch);
    error_fd = STDERR_FILENO;
    drop_capabilities();
    restore_environment();
    execvp(argv[2], argv + 2);
    int code = errno == ENOENT ? NOT_FOUND : NOT_EXECUTABLE;
    dprintf(error_fd, "appswitch: %s: %s\n", argv[2],
            code == NOT_FOUND ? "not found in the container" : strerror(errno));
    return code;
}
