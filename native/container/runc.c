/* appswitch-runc: the OCI runtime that an engine calls. runc does the work; the switch adds its part.
 *
 * For `create`, `start` and `exec` it asks the switch (switch/container_runtime.py), which reads our command line in
 * /proc. The first reply brings descriptors for runc to pass on. The second one says how it has ended.
 * Before a `kill` it lets the switch drain the container.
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
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PASSED = 3, REPLY_SECONDS = 90, KILL_REPLY_SECONDS = 3, TRIES_A_SECOND = 10, TEXT = 8192 };
static const char REQUEST[] = "{\"op\":\"container\",\"version\":1}";
static const char GRANTED[] = "{\"ok\":true}", REFUSED[] = "{\"ok\":false,\"error\":\"";

/* The file `settings` beside this program, a line each (container/install.py). */
static char control[sizeof((struct sockaddr_un *)0)->sun_path], runc[PATH_MAX];
static int wait_seconds;

static char **words;
static int word_count, command_at;
static const char *log_path;

static bool command_is(const char *name) { return command_at < word_count && !strcmp(words[command_at], name); }

static int exit_code(pid_t child)
{
    int status;
    if (child < 0 || waitpid(child, &status, 0) < 0)
        return 1;
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

/* After a failed `start`: Docker 20.10 would leave the container's process behind. */
static void remove_container(void)
{
    char *line[command_at + 4];
    memcpy(line, words, (size_t)command_at * sizeof *line);
    memcpy(line + command_at, (char *[]){"delete", "--force", words[word_count - 1], NULL}, 4 * sizeof *line);
    pid_t child = fork();
    if (!child)
        _exit(execv(runc, line));
    exit_code(child);
}

/* Engines show the last error of the log, or what was said on standard error. The text must be fit for JSON. */
__attribute__((format(printf, 1, 2))) static _Noreturn void fail(const char *format, ...)
{
    char text[TEXT];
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

/* The value, if the word at `*at` is this option; `*at` is then the value's place. */
static const char *option(const char *name, int *at)
{
    size_t length = strlen(name);
    const char *word = words[*at];
    if (strncmp(word, name, length))
        return NULL;
    if (word[length] == '=')
        return word + length + 1;
    return !word[length] && *at + 1 < word_count ? words[++*at] : NULL;
}

static void find_command(void)
{
    int *at = &command_at;
    for (*at = 1; *at < word_count && words[*at][0] == '-'; ++*at) {
        const char *path = option("--log", at);
        if (path)
            log_path = path;
        else
            (void)(option("--log-format", at) || option("--root", at) || option("--criu", at) ||
                   option("--rootless", at));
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

static void set_patience(int sock, int seconds)
{
    struct timeval patience = {.tv_sec = seconds};
    setsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
    setsockopt(sock, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
}

static bool is_roots(int sock)
{
    struct ucred peer;
    return !getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}) && !peer.uid;
}

/* Waits for a switch: at boot the engine may be up first, and Docker tries a start only once. */
static int reach_switch(void)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strcpy(address.sun_path, control);
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    set_patience(sock, REPLY_SECONDS);
    for (int left = wait_seconds * TRIES_A_SECOND; connect(sock, (struct sockaddr *)&address, sizeof address); left--) {
        if (errno != ENOENT && errno != ECONNREFUSED)
            fail("cannot reach the switch at %s (%s): engine and switch must run as root", control, strerror(errno));
        if (left <= 0)
            fail("no switch is up at %s: start one with `sudo appswitch up`, then try again", control);
        usleep(1000000 / TRIES_A_SECOND);
    }
    if (!is_roots(sock))
        fail("the switch at %s is not root's: end it, and start one with `sudo appswitch up`", control);
    return sock;
}

/* A failure shows when the reply is read. */
static void ask(int sock)
{
    uint32_t length = htonl(sizeof REQUEST - 1);
    struct iovec parts[] = {{&length, sizeof length}, {(void *)REQUEST, sizeof REQUEST - 1}};
    sendmsg(sock, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2}, MSG_NOSIGNAL);
}

/* Reads a reply, and fails if it is a refusal. Returns whether descriptors came with it. */
static bool hear(int sock, int fds[PASSED])
{
    _Alignas(struct cmsghdr) char room[CMSG_SPACE(PASSED * sizeof *fds)];
    char text[TEXT] = "";
    uint32_t length;
    struct iovec head = {&length, sizeof length};
    struct msghdr message = {.msg_iov = &head, .msg_iovlen = 1, .msg_control = room, .msg_controllen = sizeof room};
    if (recvmsg(sock, &message, MSG_WAITALL | MSG_CMSG_CLOEXEC) != sizeof length || (length = ntohl(length)) >= TEXT ||
        recv(sock, text, length, MSG_WAITALL) != length)
        fail("the switch at %s did not answer: see its log, then try again", control);
    if (strcmp(text, GRANTED))
        fail("%.*s", (int)length - (int)sizeof REFUSED - 1, text + sizeof REFUSED - 1);
    struct cmsghdr *rights = CMSG_FIRSTHDR(&message);
    if (!rights || rights->cmsg_len != CMSG_LEN(PASSED * sizeof *fds))
        return false;
    memcpy(fds, CMSG_DATA(rights), PASSED * sizeof *fds);
    return true;
}

/* Returns when the switch has ended the connection. A kill never fails for its sake, and SIGKILL never waits. */
static void drain(void)
{
    const char *last = words[word_count - 1];
    if (!strcmp(last, "9") || !strcasecmp(last, "KILL") || !strcasecmp(last, "SIGKILL"))
        return;
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strcpy(address.sun_path, control);
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    set_patience(sock, KILL_REPLY_SECONDS);
    if (connect(sock, (struct sockaddr *)&address, sizeof address) || !is_roots(sock))
        return;
    ask(sock);
    for (char text[TEXT]; recv(sock, text, sizeof text, 0) > 0;)
        set_patience(sock, REPLY_SECONDS);
}

static _Noreturn void become_runc(char **line)
{
    line[0] = runc;
    execv(runc, line);
    fail("cannot run %s (%s): install runc, then run `appswitch container install` again", runc, strerror(errno));
}

/* Our descriptors follow those that the engine passes on itself. */
static _Noreturn void become_runc_with(int fds[PASSED])
{
    char *line[word_count + 2], preserve[32];
    int count = 0, theirs = 0;
    for (int at = 0; at < word_count; at++) {
        const char *value = option("--preserve-fds", &at);
        if (value)
            theirs = atoi(value);
        else
            line[count++] = words[at];
        if (at == command_at)
            line[count++] = preserve;
    }
    line[count] = NULL;
    snprintf(preserve, sizeof preserve, "--preserve-fds=%d", theirs + PASSED);
    int first = STDERR_FILENO + 1 + theirs;
    for (int i = 0; i < PASSED; i++)
        fds[i] = fcntl(fds[i], F_DUPFD_CLOEXEC, first + PASSED);
    for (int i = 0; i < PASSED; i++)
        if (dup2(fds[i], first + i) < 0)
            fail("no descriptor is left: raise the engine's limit of open files");
    become_runc(line);
}

int main(int argc, char **argv)
{
    words = argv, word_count = argc;
    find_command();
    read_settings();
    if (command_is("run") || command_is("checkpoint") || command_is("restore"))
        fail("this runtime has no `%s`: use runc for this container", words[command_at]);
    if (command_is("kill"))
        drain();
    if (!command_is("create") && !command_is("start") && !command_is("exec"))
        become_runc(words);
    if (command_is("create") && getenv("LISTEN_FDS"))
        fail("this runtime has no socket activation: publish the port with -p");
    int sock = reach_switch(), fds[PASSED];
    ask(sock);
    bool with_fds = hear(sock, fds);
    pid_t child = fork();
    if (child < 0)
        fail("cannot start runc (%s): try again", strerror(errno));
    if (!child)
        with_fds ? become_runc_with(fds) : become_runc(words);
    for (int i = 0; with_fds && i < PASSED; i++)
        close(fds[i]);
    int code = exit_code(child);
    if (code)
        return code; /* runc has said why */
    shutdown(sock, SHUT_WR);
    hear(sock, fds);
    return 0;
}
