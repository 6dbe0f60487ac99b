/* appswitch-runc: the OCI runtime that an engine calls. It wraps runc, and involves the switch where needed.
 *
 * For `create`, `start` and `exec` it sends a request to the switch (features/containers/runtime/operations.py), which
 * reads our command line from /proc. The first reply brings descriptors for runc to pass on, and the second reports the
 * outcome. Before a `kill` it lets the switch drain the container.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PASSED_FDS = 3, REPLY_SECONDS = 90, KILL_REPLY_SECONDS = 3, RETRIES_PER_SECOND = 10, MAX_TEXT = 8192 };
static const char REQUEST[] = "{\"op\":\"container\",\"version\":1}";
static const char GRANTED[] = "{\"ok\":true}", REFUSED[] = "{\"ok\":false,\"error\":\"";

/* The lines of the file `settings` next to this program (features/containers/install.py). */
static char control[sizeof((struct sockaddr_un *)0)->sun_path], runc[PATH_MAX];
static int wait_seconds;

static char **args;
static int arg_count, command_at;
static const char *log_path;

static bool command_is(const char *name) { return command_at < arg_count && !strcmp(args[command_at], name); }

static int exit_code(pid_t child)
{
    int status;
    if (child < 0 || waitpid(child, &status, 0) < 0)
        return 1;
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

/* Delete the container after a failed `start`. Docker 20.10 would leave its process behind. */
static void remove_container(void)
{
    char *runc_args[command_at + 4];
    memcpy(runc_args, args, (size_t)command_at * sizeof *runc_args);
    memcpy(runc_args + command_at, (char *[]){"delete", "--force", args[arg_count - 1], NULL}, 4 * sizeof *runc_args);
    pid_t child = fork();
    if (!child)
        _exit(execv(runc, runc_args));
    exit_code(child);
}

/* Report an error and exit. Engines show the log's last error, or standard error. The text must need no JSON escaping.
 */
__attribute__((format(printf, 1, 2))) static _Noreturn void fail(const char *format, ...)
{
    char text[MAX_TEXT];
    va_list values;
    va_start(values, format);
    vsnprintf(text, sizeof text, format, values);
    va_end(values);
    if (command_is("start"))
        remove_container();
    int log = log_path ? open(log_path, O_WRONLY | O_APPEND | O_CREAT, 0600) : -1;
    if (log >= 0)
        dprintf(log, "{\"level\":\"error\",\"msg\":\"appswitch: %s\"}\n", text);
    fprintf(stderr, "appswitch: %s\n", text);
    exit(1);
}

/* Return the value if the argument at `*at` is this option, and leave `*at` at the value's index. */
static const char *option(const char *name, int *at)
{
    size_t length = strlen(name);
    const char *arg = args[*at];
    if (strncmp(arg, name, length))
        return NULL;
    if (arg[length] == '=')
        return arg + length + 1;
    return !arg[length] && *at + 1 < arg_count ? args[++*at] : NULL;
}

/* Return whether this word is a command of runc or crun. */
static bool is_command(const char *word)
{
    static const char *const commands[] = {"checkpoint", "create", "delete", "events", "exec",  "features",
                                           "kill",       "list",   "mounts", "pause",  "ps",    "restore",
                                           "resume",     "run",    "spec",   "start",  "state", "update"};
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        if (!strcmp(word, commands[i]))
            return true;
    return false;
}

/* Skip the global options. Any of them may have a value, as crun's `--cgroup-manager disabled` does. */
static void find_command(void)
{
    int *at = &command_at;
    for (*at = 1; *at < arg_count && !is_command(args[*at]); ++*at) {
        const char *path = option("--log", at);
        if (path)
            log_path = path;
        else
            (void)option("--root", at); /* a folder may be named like a command */
    }
}

static void read_settings(void)
{
    char path[PATH_MAX + sizeof "settings"] = "/";
    FILE *file = NULL;
    if (readlink("/proc/self/exe", path, PATH_MAX) > 0) {
        strcpy(strrchr(path, '/') + 1, "settings");
        file = fopen(path, "re");
    }
    if (!file || fscanf(file, "%107[^\r\n] %4095[^\r\n] %5d", control, runc, &wait_seconds) != 3 || *control != '/')
        fail("%s is missing or damaged: run `appswitch container install` again", path);
    fclose(file);
}

static void set_timeouts(int sock, int seconds)
{
    struct timeval timeout = {.tv_sec = seconds};
    setsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    setsockopt(sock, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
}

static bool peer_is_root(int sock)
{
    struct ucred peer;
    return !getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}) && !peer.uid;
}

/* Append the container's ID to RUN_DIR.missed, so that the next switch restarts it
 * (features/containers/engines/missed_starts.py). */
static void record_missed_start(void)
{
    char path[sizeof control + sizeof ".missed"];
    strcpy(strrchr(strcpy(path, control), '/'), ".missed");
    int file = open(path, O_WRONLY | O_APPEND | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    struct stat status;
    if (file >= 0 && !fstat(file, &status) && !status.st_uid && status.st_nlink == 1)
        dprintf(file, "%s\n", args[arg_count - 1]);
}

/* Connect to the switch, waiting for it if necessary: at boot the engine may start first, and Docker does not retry. */
static int connect_to_switch(void)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strcpy(address.sun_path, control);
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    set_timeouts(sock, REPLY_SECONDS);
    for (int left = wait_seconds * RETRIES_PER_SECOND; connect(sock, (struct sockaddr *)&address, sizeof address);
         left--) {
        if (errno != ENOENT && errno != ECONNREFUSED)
            fail("cannot reach the switch at %s (%s): engine and switch must run as root", control, strerror(errno));
        if (left <= 0) {
            if (!command_is("exec"))
                record_missed_start();
            fail("no switch is up at %s: start one with `sudo appswitch up`, then try again", control);
        }
        usleep(1000000 / RETRIES_PER_SECOND);
    }
    if (!peer_is_root(sock))
        fail("the switch at %s is not root's: end it, and start one with `sudo appswitch up`", control);
    return sock;
}

/* Send the request. A failure is noticed when the reply is read. */
static void send_request(int sock)
{
    uint32_t length = htonl(sizeof REQUEST - 1);
    struct iovec parts[] = {{&length, sizeof length}, {(void *)REQUEST, sizeof REQUEST - 1}};
    sendmsg(sock, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2}, MSG_NOSIGNAL);
}

/* Reads a reply, and fails if it is a refusal. Returns whether descriptors came with it. */
static bool read_reply(int sock, int fds[PASSED_FDS])
{
    _Alignas(struct cmsghdr) char ancillary[CMSG_SPACE(PASSED_FDS * sizeof *fds)];
    char text[MAX_TEXT] = "";
    uint32_t length;
    struct iovec head = {&length, sizeof length};
    struct msghdr message = {
        .msg_iov = &head, .msg_iovlen = 1, .msg_control = ancillary, .msg_controllen = sizeof ancillary};
    if (recvmsg(sock, &message, MSG_WAITALL | MSG_CMSG_CLOEXEC) != sizeof length ||
        (length = ntohl(length)) >= MAX_TEXT || recv(sock, text, length, MSG_WAITALL) != length)
        fail("the switch at %s did not answer: see its log, then try again", control);
    if (strcmp(text, GRANTED))
        fail("%.*s", (int)length - (int)sizeof REFUSED - 1, text + sizeof REFUSED - 1);
    struct cmsghdr *rights = CMSG_FIRSTHDR(&message);
    if (!rights || rights->cmsg_len != CMSG_LEN(PASSED_FDS * sizeof *fds))
        return false;
    memcpy(fds, CMSG_DATA(rights), PASSED_FDS * sizeof *fds);
    return true;
}

/* Wait until the switch has drained the container. A kill never fails because of the switch, and SIGKILL never waits.
 */
static void drain(void)
{
    const char *last = args[arg_count - 1];
    if (!strcmp(last, "9") || !strcasecmp(last, "KILL") || !strcasecmp(last, "SIGKILL"))
        return;
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strcpy(address.sun_path, control);
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    set_timeouts(sock, KILL_REPLY_SECONDS);
    if (connect(sock, (struct sockaddr *)&address, sizeof address) || !peer_is_root(sock))
        return;
    send_request(sock);
    for (char text[MAX_TEXT]; recv(sock, text, sizeof text, 0) > 0;)
        set_timeouts(sock, REPLY_SECONDS);
}

static _Noreturn void exec_runc(char **runc_args)
{
    runc_args[0] = runc;
    execv(runc, runc_args);
    fail("cannot run %s (%s): install runc, then run `appswitch container install` again", runc, strerror(errno));
}

/* Execute runc with our descriptors, placed after those that the engine passes itself. */
static _Noreturn void exec_runc_with_fds(int fds[PASSED_FDS])
{
    char *runc_args[arg_count + 2], preserve[32];
    int count = 0, theirs = 0;
    for (int at = 0; at < arg_count; at++) {
        const char *value = option("--preserve-fds", &at);
        if (value)
            theirs = atoi(value);
        else
            runc_args[count++] = args[at];
        if (at == command_at)
            runc_args[count++] = preserve;
    }
    runc_args[count] = NULL;
    snprintf(preserve, sizeof preserve, "--preserve-fds=%d", theirs + PASSED_FDS);
    int first = STDERR_FILENO + 1 + theirs;
    for (int i = 0; i < PASSED_FDS; i++)
        fds[i] = fcntl(fds[i], F_DUPFD_CLOEXEC, first + PASSED_FDS);
    for (int i = 0; i < PASSED_FDS; i++)
        if (dup2(fds[i], first + i) < 0)
            fail("no descriptor is left: raise the engine's limit of open files");
    exec_runc(runc_args);
}

int main(int argc, char **argv)
{
    args = argv, arg_count = argc;
    find_command();
    read_settings();
    if (command_is("run") || command_is("checkpoint") || command_is("restore"))
        fail("this runtime has no `%s`: use runc for this container", args[command_at]);
    if (command_is("kill"))
        drain();
    if (!command_is("create") && !command_is("start") && !command_is("exec"))
        exec_runc(args);
    if (command_is("create") && getenv("LISTEN_FDS"))
        fail("this runtime has no socket activation: publish the port with -p");
    int sock = connect_to_switch(), fds[PASSED_FDS];
    send_request(sock);
    bool with_fds = read_reply(sock, fds);
    pid_t child = fork();
    if (child < 0)
        fail("cannot start runc (%s): try again", strerror(errno));
    if (!child)
        with_fds ? exec_runc_with_fds(fds) : exec_runc(args);
    for (int i = 0; with_fds && i < PASSED_FDS; i++)
        close(fds[i]);
    int code = exit_code(child);
    if (code)
        return code; /* runc has reported the reason */
    shutdown(sock, SHUT_WR);
    read_reply(sock, fds);
    return 0;
}
