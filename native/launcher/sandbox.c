/* The launcher's part of --sandbox. Python makes the mounts (features/sandbox/launch/after_launcher.py). */
#include "launcher.h"
#include <linux/capability.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/prctl.h>

/* Call this in the program's network namespace. */
bool open_sandbox_descriptors(struct launch *launch)
{
    int *fds = launch->fds;
    return (fds[RESTRICTED] = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0)) >= 0 &&
           (fds[LAYOUT] = memfd_create("appswitch-sandbox", MFD_CLOEXEC)) >= 0 &&
           (fds[INOTIFY] = inotify_init1(IN_NONBLOCK | IN_CLOEXEC)) >= 0;
}

/* Keep CAP_SYS_ADMIN in the program's user namespace across execve(2). */
static bool keep_mount_capability(void)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct sets[2];
    if (syscall(SYS_capget, &header, sets))
        return false;
    sets[0].inheritable = 1U << CAP_SYS_ADMIN;
    return !syscall(SYS_capset, &header, sets) && !prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, CAP_SYS_ADMIN, 0L, 0L);
}

_Noreturn static void cannot_prepare(void)
{
    fail(FAILED, "the sandbox cannot be prepared (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
}

/* Let a descriptor survive execve(2), and return its number as text. */
static const char *passed_on(int fd)
{
    char *number;
    if (fcntl(fd, F_SETFD, 0) || asprintf(&number, "%d", fd) < 0)
        cannot_prepare();
    return number;
}

/* Pass on what Python needs, and return the arguments for it, in the form of main()'s `argv`.
 *
 * -S saves the time for Python's site packages. The script then finds AppSwitch by itself.
 */
char **prepare_sandbox(const struct launch *launch, char **argv, char *path, char **command)
{
    const char *first[] = {
        argv[0],
        argv[1],
        "-S",
        argv[2],
        "--enter-sandbox",
        launch->control.run_dir,
        passed_on(launch->control.sock),
        passed_on(launch->fds[LAYOUT]),
        passed_on(launch->fds[INOTIFY]),
        path,
    };
    size_t words = 0;
    while (command[words])
        words++;
    const char **result = calloc(COUNT(first) + launch->sandbox.size + words + 1, sizeof *result);
    if (!result || !keep_mount_capability())
        cannot_prepare();
    const char **next = mempcpy(result, first, sizeof first);
    const char *end = launch->sandbox.data + launch->sandbox.size;
    for (const char *option = launch->sandbox.data; option < end; option += strlen(option) + 1)
        *next++ = option;
    memcpy(next, command, words * sizeof *command);
    return (char **)result;
}
