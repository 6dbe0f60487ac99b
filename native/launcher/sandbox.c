/* The launcher's part of --sandbox, as in features/sandbox/launch/enter.py.
 *
 * A child process in Python, the builder (features/sandbox/launch/builder.py), plans and mounts the file system. It
 * starts first, because the interpreter takes longer than all of the launcher's own steps.
 */
#include "launcher.h"
#include <dirent.h>
#include <signal.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>

enum { CALL_PIDFD_OPEN = 434, LANDLOCK_WITH_SIGNALS = 6, LANDLOCK_SCOPE_SIGNAL = 1 << 1 };
/* With this extra argument, the filter passes a call to Landlock (linux/isolation/landlock.py). */
static const long OWN_LAYER = 0x41534C4C;

_Noreturn static void cannot_build(void)
{
    if (errno == ENOSPC)
        fail(FAILED, "the sandbox cannot be built, because a limit on namespaces is reached: raise "
                     "user.max_ipc_namespaces as root, or stop some programs");
    fail(FAILED, "the sandbox cannot be built (%s): set APPSWITCH_WITHOUT=launcher", strerror(errno));
}

/* Let a descriptor survive execve(2), and return its number as text. */
static const char *passed_on(int fd)
{
    char *number;
    if (fcntl(fd, F_SETFD, 0) || asprintf(&number, "%d", fd) < 0)
        cannot_build();
    return number;
}

/* -S saves the time for Python's site packages. The script then finds AppSwitch by itself. */
_Noreturn static void exec_builder(const struct launch *launch, char **argv, const char *path, int channel, int pidfd)
{
    const char *first[] = {argv[0], argv[1], "-S", argv[2], "--build-sandbox", launch->control.run_dir, path};
    const int fds[] = {channel, pidfd, launch->fds[LAYOUT], launch->fds[INOTIFY]};
    const char **arguments = calloc(COUNT(first) + COUNT(fds) + launch->sandbox.size + 1, sizeof *arguments);
    if (!arguments)
        cannot_build();
    const char **next = mempcpy(arguments, first, sizeof first);
    for (size_t at = 0; at < COUNT(fds); at++)
        *next++ = passed_on(fds[at]);
    const char *end = launch->sandbox.data + launch->sandbox.size;
    for (const char *option = launch->sandbox.data; option < end; option += strlen(option) + 1)
        *next++ = option;
    exec_python((char **)arguments);
}

/* The program would inherit the builder's SIGCHLD as pending. */
static bool blocks_sigchld(void)
{
    sigset_t blocked;
    return sigprocmask(SIG_BLOCK, NULL, &blocked) || sigismember(&blocked, SIGCHLD);
}

/* On a kernel that cannot confine signals, the sandbox may need a session of its own, so the start is left to Python.
 */
bool start_builder(struct launch *launch, char **argv, const char *path)
{
    int channel[2], pidfd;
    if (getenv("APPSWITCH_SHARE_PROCESSES") || landlock_version() < LANDLOCK_WITH_SIGNALS || blocks_sigchld() ||
        !children_share_pid_namespace() || (launch->fds[LAYOUT] = memfd_create("appswitch-sandbox", MFD_CLOEXEC)) < 0 ||
        (launch->fds[INOTIFY] = inotify_init1(IN_NONBLOCK | IN_CLOEXEC)) < 0 ||
        (pidfd = (int)syscall(CALL_PIDFD_OPEN, getpid(), 0L)) < 0 ||
        socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, channel) || (launch->builder.pid = fork()) < 0)
        return false;
    if (!launch->builder.pid)
        exec_builder(launch, argv, path, channel[1], pidfd);
    launch->builder.channel = channel[0];
    close(channel[1]);
    return true;
}

/* The builder has neither printed nor mounted anything yet. */
void stop_builder(const struct launch *launch)
{
    close(launch->builder.channel);
    waitpid(launch->builder.pid, NULL, 0);
}

static bool close_folders(void)
{
    DIR *descriptors = opendir("/proc/self/fd");
    if (!descriptors)
        return false;
    for (struct dirent *entry; (entry = readdir(descriptors));) {
        struct stat found;
        int fd = atoi(entry->d_name);
        if (*entry->d_name != '.' && fd != dirfd(descriptors) && !fstat(fd, &found) && S_ISDIR(found.st_mode))
            close(fd);
    }
    return !closedir(descriptors);
}

static bool confine_signals(void)
{
    uint64_t handled[3] = {0, 0, LANDLOCK_SCOPE_SIGNAL};
    int ruleset = (int)syscall(LANDLOCK_CREATE_RULESET, handled, sizeof handled, 0L, OWN_LAYER);
    return ruleset >= 0 && !syscall(LANDLOCK_RESTRICT_SELF, ruleset, 0L, OWN_LAYER) && !close(ruleset);
}

/* Take the steps that only this process can take, and let the builder mount. Call this in the program's namespaces. */
void begin_sandbox(struct launch *launch)
{
    if (!(launch->builder.folder = getcwd(NULL, 0)))
        fail(FAILED, "the current folder cannot be used (%s): change to an existing one", strerror(errno));
    if (!close_folders() || unshare(CLONE_NEWIPC) || prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) ||
        write(launch->builder.channel, "", 1) != 1)
        cannot_build();
}

/* Read the builder's reply: the variables, and then an empty string. Return NULL if it is incomplete. */
static char **read_environment(int channel)
{
    FILE *reply = fdopen(channel, "r");
    char **variables = NULL;
    for (size_t count = 0; reply && (variables = realloc(variables, (count + 1) * sizeof *variables)); count++) {
        variables[count] = NULL;
        if (getdelim(&variables[count], &(size_t){0}, '\0', reply) <= 0)
            break;
        if (!*variables[count]) {
            variables[count] = NULL;
            return variables;
        }
    }
    return NULL;
}

/* Wait for the new root, enter the working folder in it, and take the program's environment. Returns in the process
 * that is to become the command. */
void finish_sandbox(const struct launch *launch, char **command)
{
    int status = 0;
    char **variables = read_environment(launch->builder.channel);
    waitpid(launch->builder.pid, &status, 0);
    if (!variables && WIFEXITED(status) && WEXITSTATUS(status) == FAILED)
        _exit(FAILED); /* the builder has said why */
    if (!variables)
        fail(FAILED, "the sandbox was not built: set APPSWITCH_WITHOUT=launcher");
    /* setns() sets the root and the current directory, whatever pivot_root() has made of them. */
    if (setns(launch->namespaces.mounts, CLONE_NEWNS) || chdir(launch->builder.folder))
        cannot_build();
    environ = variables;
    start_job(command);
    if (!confine_signals())
        cannot_build();
}
