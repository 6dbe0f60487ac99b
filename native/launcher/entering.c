/* A process cannot leave a user namespace again. So a short-lived child builds the namespaces, and this process enters
 * them only when they are complete. After any failure before that, Python finds the process unchanged.
 */
#include "launcher.h"
#include <sys/wait.h>

enum { LANDLOCK_VERSION = 1, LANDLOCK_WITH_NETWORK = 4 };

/* As linux/landlock.py: a kernel without rules for TCP is no failure. */
static bool apply_landlock(void)
{
    long version = syscall(LANDLOCK_CREATE_RULESET, NULL, 0L, LANDLOCK_VERSION);
    if (version < 0)
        return errno == ENOSYS || errno == EOPNOTSUPP;
    return version < LANDLOCK_WITH_NETWORK || !deny_tcp_connect(0);
}

static bool open_into(int *fd, const char *path, int flags) { return (*fd = open(path, flags | O_CLOEXEC)) >= 0; }

static bool open_namespaces(struct namespaces *made)
{
    return open_into(&made->user, "/proc/self/ns/user", O_RDONLY) &&
           open_into(&made->mounts, "/proc/self/ns/mnt", O_RDONLY) &&
           open_into(&made->network, "/proc/self/ns/net", O_RDONLY) && open_into(&made->root, "/", O_PATH) &&
           open_into(&made->directory, ".", O_PATH);
}

/* setns() resets the root and the current directory. */
static bool restore_directories(const struct namespaces *made)
{
    return !fchdir(made->root) && !chroot(".") && !fchdir(made->directory);
}

/* The child also rehearses the steps that its parent cannot undo. */
static int child_main(void *argument)
{
    struct launch *launch = argument;
    struct namespaces *made = &launch->namespaces;
    return !(build_namespaces(launch) && open_namespaces(made) && restore_directories(made) && apply_landlock());
}

/* After unshare(CLONE_NEWPID) the child would be that namespace's init, and its exit would end the namespace. */
static bool children_share_pid_namespace(void)
{
    struct stat own, theirs;
    return !stat("/proc/self/ns/pid", &own) && !stat("/proc/self/ns/pid_for_children", &theirs) &&
           own.st_ino == theirs.st_ino;
}

/* The child shares memory and descriptors. It sends no SIGCHLD, which the program could inherit as pending. */
bool prepare_namespaces(struct launch *launch)
{
    static _Alignas(16) char stack[128 << 10];
    int status;
    if (!children_share_pid_namespace())
        return false;
    pid_t child = clone(child_main, stack + sizeof stack, CLONE_VM | CLONE_VFORK | CLONE_FILES, launch);
    return child > 0 && waitpid(child, &status, (int)__WCLONE) == child && !status;
}

/* Returns false only if nothing has changed. */
bool enter_namespaces(struct launch *launch)
{
    struct namespaces *made = &launch->namespaces;
    bool is_root = !geteuid();
    if (is_root ? setns(made->mounts, CLONE_NEWNS) : setns(made->user, CLONE_NEWUSER))
        return false;
    if ((!is_root && setns(made->mounts, CLONE_NEWNS)) || setns(made->network, CLONE_NEWNET) ||
        !restore_directories(made))
        fail(FAILED, "cannot enter the program's namespaces (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
    close(made->root); /* the filter's listener needs a descriptor */
    return true;
}

void confine(struct launch *launch)
{
    static struct sock_filter code[BPF_MAXINSNS];
    struct bytes filter = launch->recipe.filter;
    memcpy(code, filter.data, filter.size);
    if (!apply_landlock() || (launch->fds[LISTENER] = install_filter(code, filter.size / sizeof *code, 0)) < 0)
        fail(FAILED, "the program cannot be confined (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
}
