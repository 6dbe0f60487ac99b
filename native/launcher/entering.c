/* Enters the program's namespaces and confines the process.
 *
 * A process cannot leave a user namespace, so a short-lived child builds the namespaces, and this process enters them
 * only when they are complete. After any earlier failure, Python finds the process unchanged.
 */
#include "launcher.h"
#include <sys/wait.h>

enum { LANDLOCK_VERSION = 1, LANDLOCK_WITH_NETWORK = 4 };

long landlock_version(void) { return syscall(LANDLOCK_CREATE_RULESET, NULL, 0L, LANDLOCK_VERSION); }

/* Deny TCP connects as linux/isolation/landlock.py does. A kernel without Landlock's TCP rules is not an error. */
static bool apply_landlock(void)
{
    long version = landlock_version();
    if (version < 0)
        return errno == ENOSYS || errno == EOPNOTSUPP;
    return version < LANDLOCK_WITH_NETWORK || !deny_tcp_connect(0);
}

static bool open_into(int *fd, const char *path, int flags) { return (*fd = open(path, flags | O_CLOEXEC)) >= 0; }

static bool open_namespaces(struct namespaces *namespaces)
{
    return open_into(&namespaces->user, "/proc/self/ns/user", O_RDONLY) &&
           open_into(&namespaces->mounts, "/proc/self/ns/mnt", O_RDONLY) &&
           open_into(&namespaces->network, "/proc/self/ns/net", O_RDONLY) &&
           open_into(&namespaces->root, "/", O_PATH) && open_into(&namespaces->directory, ".", O_PATH);
}

/* setns() resets the root and the current directory. */
static bool restore_directories(const struct namespaces *namespaces)
{
    return !fchdir(namespaces->root) && !chroot(".") && !fchdir(namespaces->directory);
}

/* Build the namespaces. The child also tests the steps that its parent could not undo. */
static int child_main(void *argument)
{
    struct launch *launch = argument;
    struct namespaces *namespaces = &launch->namespaces;
    return !(build_namespaces(launch) && open_namespaces(namespaces) && restore_directories(namespaces) &&
             apply_landlock());
}

/* After unshare(CLONE_NEWPID) the child would be that namespace's init, and its exit would end the namespace. */
bool children_share_pid_namespace(void)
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
    struct namespaces *namespaces = &launch->namespaces;
    bool is_root = !geteuid();
    if (is_root ? setns(namespaces->mounts, CLONE_NEWNS) : setns(namespaces->user, CLONE_NEWUSER))
        return false;
    if ((!is_root && setns(namespaces->mounts, CLONE_NEWNS)) || setns(namespaces->network, CLONE_NEWNET) ||
        !restore_directories(namespaces))
        fail(FAILED, "cannot enter the program's namespaces (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
    close(namespaces->root); /* the filter's listener needs a descriptor */
    return true;
}

void confine(struct launch *launch)
{
    static struct sock_filter code[BPF_MAXINSNS];
    struct bytes filter = launch->recipe.filter;
    memcpy(code, filter.data, filter.size);
    if (!apply_landlock() || (launch->fds[LISTENER] = install_filter(code, filter.size / sizeof *code - 1, 0)) < 0)
        fail(FAILED, "the program cannot be confined (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
}
