/* Runs a sandbox's command in a PID namespace, as features/sandbox/job/ does, which has the reasons for each step.
 *
 * This process stays as the outer one. A sandbox that needs a session of its own is left to Python.
 */
#include "launcher.h"
#include <poll.h>
#include <signal.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/statvfs.h>
#include <sys/wait.h>
#include <time.h>

#define WEAKER "or let it see your other processes with --share-processes"

enum { CALL_CLOSE_RANGE = 436, GRACE_PERIOD_MS = 1000, MATCH_PERIOD_MS = 2000 };
/* The descriptors of each side. The first two are those that it waits for. */
enum { SIGNALS, INCOMING, OUTGOING, TERMINAL, DESCRIPTORS };

struct request {
    unsigned char number;
    bool is_for_group, gets_terminal;
};

static int fds[DESCRIPTORS];
static bool has_own_group;

/* The choice of model/sandbox/job_control.py. */
static bool is_interactive_shell(char **command)
{
    static const char *const shells[] = {"ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "sh", "tcsh", "zsh"};
    for (char **word = command + 1; *word; word++)
        if (**word != '-' || ((*word)[1] != '-' && strchr(*word, 'c')))
            return false;
    for (size_t at = 0; at < COUNT(shells); at++)
        if (!strcmp(base_name(*command), shells[at]))
            return true;
    return false;
}

static bool needs_own_group(char **command)
{
    struct stat errors;
    return tcgetpgrp(STDIN_FILENO) >= 0 && tcgetpgrp(STDOUT_FILENO) >= 0 && !fstat(STDERR_FILENO, &errors) &&
           !S_ISFIFO(errors.st_mode) && (getpgrp() == getpid() || is_interactive_shell(command));
}

static bool has_commands_terminal(void) { return has_own_group && tcgetpgrp(fds[TERMINAL]) == getpgrp(); }

static long long milliseconds(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

/* Take a name of linux/process/sandbox_parents.py, and close all descriptors but this side's. */
static void become(const char *name, int incoming, int outgoing)
{
    int last = 0;
    prctl(PR_SET_NAME, name, 0L, 0L, 0L);
    fds[INCOMING] = incoming;
    fds[OUTGOING] = outgoing;
    for (int at = 0; at < DESCRIPTORS; at++)
        last = fds[at] > last ? fds[at] : last;
    for (int fd = 0; fd < last; fd++)
        if (fd != fds[SIGNALS] && fd != incoming && fd != outgoing && fd != fds[TERMINAL])
            close(fd);
    syscall(CALL_CLOSE_RANGE, last + 1L, (long)UINT_MAX, 0L);
}

/* Wait for a signal or a message, and return whether there is a message. */
static bool await_message(int timeout)
{
    struct pollfd events[] = {{.fd = fds[SIGNALS], .events = POLLIN}, {.fd = fds[INCOMING], .events = POLLIN}};
    return poll(events, COUNT(events), timeout) > 0 && events[1].revents;
}

/* Read the next signal that is more than a notice about a child or a descriptor. */
static bool next_signal(struct signalfd_siginfo *info)
{
    while (read(fds[SIGNALS], info, sizeof *info) > 0)
        if (info->ssi_code <= 0 || info->ssi_code == SI_KERNEL)
            return true;
    return false;
}

/* A failure means that the other side has exited, which the next read shows. */
static bool tell(const void *message, size_t size) { return write(fds[OUTGOING], message, size) > 0; }

/* The init. */

static void deliver(pid_t command, struct request request, bool was_groups)
{
    pid_t group = getpgid(command);
    if (request.gets_terminal)
        tcsetpgrp(fds[TERMINAL], group);
    if ((was_groups || request.is_for_group) && group > 0 && group != getpgrp())
        killpg(group, request.number);
    else if (!was_groups)
        kill(command, request.number);
}

/* Report the command's changes, and return whether it has exited. */
static bool reap(pid_t command)
{
    int status;
    for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG | WUNTRACED | WCONTINUED)) > 0;) {
        if (pid != command)
            continue;
        tell(&status, sizeof status);
        if (WIFEXITED(status) || WIFSIGNALED(status))
            return true;
    }
    return false;
}

_Noreturn static void end_others(void)
{
    struct signalfd_siginfo info;
    long long deadline = milliseconds() + GRACE_PERIOD_MS;
    if (getpid() != 1) /* without its own namespace, this would signal all of the user's processes */
        _exit(FAILED);
    kill(-1, SIGTERM);
    kill(-1, SIGCONT);
    fds[INCOMING] = -1;
    for (long long remaining; (remaining = deadline - milliseconds()) > 0;) {
        while (next_signal(&info))
            continue;
        pid_t pid = waitpid(-1, NULL, WNOHANG);
        if (pid < 0)
            break;
        if (!pid)
            await_message((int)remaining);
    }
    _exit(0);
}

/* Mark the home as in use, as linux/folder_use.py does. */
static void mark_home_in_use(void)
{
    const char *home = getenv("HOME");
    if (home)
        fcntl(open(home, O_RDONLY | O_DIRECTORY), F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK});
}

_Noreturn static void run_init(pid_t command)
{
    static long long matches_until[UCHAR_MAX + 1];
    struct signalfd_siginfo info;
    struct request request;
    while (next_signal(&info)) /* the command may have been forked too late for these */
        continue;
    mark_home_in_use();
    while (!reap(command)) {
        bool has_request = await_message(-1);
        while (next_signal(&info))
            matches_until[info.ssi_signo] = milliseconds() + MATCH_PERIOD_MS;
        if (!has_request)
            continue;
        if (read(fds[INCOMING], &request, sizeof request) <= 0)
            _exit(0); /* the outer process was killed */
        deliver(command, request, milliseconds() < matches_until[request.number]);
        matches_until[request.number] = 0;
    }
    end_others();
}

static void mount_proc(void)
{
    struct statvfs old = {0};
    statvfs("/proc", &old);
    unsigned long times = old.f_flag & (MS_NOATIME | MS_NODIRATIME);
    if (!(old.f_flag & (ST_NOATIME | ST_RELATIME)))
        times |= MS_STRICTATIME;
    if (mount("proc", "/proc", "proc", MS_NOSUID | MS_NODEV | MS_NOEXEC | times, NULL))
        fail(FAILED,
             "the sandbox cannot mount its own /proc (%s), as in a container that covers parts of it: uncover them (in "
             "Docker, `--security-opt systempaths=unconfined`), " WEAKER,
             strerror(errno));
}

/* The outer process. */

static void pass_on(int number, bool is_from_kernel)
{
    bool is_job_signal = number == SIGCONT || number == SIGTSTP || number == SIGTTIN || number == SIGTTOU;
    struct request request = {(unsigned char)number, has_own_group && (is_from_kernel || is_job_signal),
                              number == SIGCONT && has_commands_terminal()};
    tell(&request, sizeof request);
}

static void take_default_action(int number)
{
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, number);
    signal(number, SIG_DFL);
    kill(getpid(), number);
    sigprocmask(SIG_UNBLOCK, &one, NULL);
    sigprocmask(SIG_BLOCK, &one, NULL);
}

static void on_stop(int number)
{
    sigset_t pending;
    if ((number == SIGTTIN || number == SIGTTOU) && has_commands_terminal()) {
        pass_on(SIGCONT, false);
        return;
    }
    fcntl(fds[INCOMING], F_SETOWN, getpid());
    fcntl(fds[INCOMING], F_SETSIG, SIGCONT);
    fcntl(fds[INCOMING], F_SETFL, O_ASYNC);
    if (!await_message(0)) {
        take_default_action(number);
        if (number == SIGTSTP && !sigpending(&pending) && !sigismember(&pending, SIGCONT))
            pass_on(SIGCONT, false);
    }
    fcntl(fds[INCOMING], F_SETFL, 0);
}

/* Return true with the command's last status, or false if the init has ended before it. */
static bool serve(int *status)
{
    for (struct signalfd_siginfo info;;) {
        bool has_report = await_message(-1);
        while (next_signal(&info))
            if ((pid_t)info.ssi_pid != getpid())
                pass_on((int)info.ssi_signo, info.ssi_code == SI_KERNEL);
        if (!has_report)
            continue;
        if (read(fds[INCOMING], status, sizeof *status) <= 0)
            return false;
        if (WIFSTOPPED(*status))
            on_stop(WSTOPSIG(*status));
        else if (!WIFCONTINUED(*status))
            return true;
    }
}

_Noreturn static void run_outer(pid_t init)
{
    int status = 0;
    waitpid(init, serve(&status) ? NULL : &status, 0);
    pid_t foreground = tcgetpgrp(fds[TERMINAL]);
    if (foreground > 0 && killpg(foreground, 0) && errno == ESRCH)
        tcsetpgrp(fds[TERMINAL], getpgrp());
    if (WIFSIGNALED(status)) {
        prctl(PR_SET_DUMPABLE, 0L, 0L, 0L, 0L);
        take_default_action(WTERMSIG(status));
    }
    _exit(WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
}

static int checked(int result)
{
    if (result < 0)
        fail(FAILED, "the sandbox's processes cannot be started (%s): raise the limits of processes and open files",
             strerror(errno));
    return result;
}

/* Returns in the process that is to become the command. Call this in the sandbox's root. */
void start_job(char **command)
{
    sigset_t all, mask;
    int requests[2], reports[2];
    sigfillset(&all);
    sigprocmask(SIG_BLOCK, &all, &mask);
    sighandler_t on_children = signal(SIGCHLD, SIG_DFL);
    has_own_group = needs_own_group(command);
    fds[SIGNALS] = checked(signalfd(-1, &all, SFD_NONBLOCK | SFD_CLOEXEC));
    fds[TERMINAL] = open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    bool takes_terminal = has_commands_terminal();
    checked(pipe2(requests, O_CLOEXEC));
    checked(pipe2(reports, O_CLOEXEC));
    if (unshare(CLONE_NEWPID))
        fail(FAILED, "the sandbox can have no process namespace (%s): raise user.max_pid_namespaces, " WEAKER,
             strerror(errno));
    pid_t child = checked(fork());
    if (child) {
        become("appswitch-run", reports[0], requests[1]);
        run_outer(child);
    }

    mount_proc();
    prctl(PR_SET_PDEATHSIG, (long)SIGKILL, 0L, 0L, 0L);
    if ((child = checked(fork()))) {
        become("appswitch-box", requests[0], reports[1]);
        run_init(child);
    }

    if (has_own_group)
        checked(setpgid(0, 0));
    if (takes_terminal)
        checked(tcsetpgrp(STDIN_FILENO, getpid()));
    signal(SIGCHLD, on_children);
    sigprocmask(SIG_SETMASK, &mask, NULL);
}
