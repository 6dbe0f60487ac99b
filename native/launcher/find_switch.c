/* Finds the switch as control/client.py does, and accepts only root's or the user's own. */
#include "launcher.h"
#include <sys/un.h>

#define ROOT_RUN_DIR "/run/appswitch"

enum outcome { CONNECTED, ABSENT, UNUSABLE };

static bool is_trusted(uid_t uid) { return !uid || uid == geteuid(); }

/* The switch refuses any other spelling of its directory, such as one that leads through a final symbolic link. */
static enum outcome connect_to(struct connection *control, const char *run_dir)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct stat directory;
    struct ucred peer;
    if (*run_dir != '/' || !is_plain(run_dir) || strlen(run_dir) >= sizeof address.sun_path - strlen("/control.sock"))
        return UNUSABLE;
    strcpy(control->run_dir, run_dir);
    strcat(strcpy(address.sun_path, run_dir), "/control.sock");
    if (lstat(run_dir, &directory))
        return errno == ENOENT ? ABSENT : UNUSABLE;
    if (!S_ISDIR(directory.st_mode) || !is_trusted(directory.st_uid) || directory.st_mode & (S_IWGRP | S_IWOTH))
        return UNUSABLE;
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0); /* Python waits for a full queue */
    if (connect(sock, (struct sockaddr *)&address, sizeof address))
        return errno == ENOENT || errno == ECONNREFUSED ? ABSENT : UNUSABLE;
    if (getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}) || !is_trusted(peer.uid))
        return UNUSABLE;
    control->sock = sock;
    control->uid = peer.uid;
    return CONNECTED;
}

/* Return the value of --run-dir. This is a guess, which the switch verifies when it parses the arguments. */
static const char *run_dir_option(char **argument)
{
    for (; *argument && strcmp(*argument, "--"); argument++) {
        if (!strcmp(*argument, "--run-dir"))
            return argument[1];
        if (!strncmp(*argument, "--run-dir=", strlen("--run-dir=")))
            return *argument + strlen("--run-dir=");
    }
    return NULL;
}

/* Without XDG_RUNTIME_DIR, the login session's switch is used unless there is one in /tmp. */
static bool only_session_has_switch(void)
{
    char path[64];
    struct stat found;
    snprintf(path, sizeof path, "/tmp/appswitch-%u/control.sock", geteuid());
    if (!stat(path, &found))
        return false;
    snprintf(path, sizeof path, "/run/user/%u/appswitch/control.sock", geteuid());
    return !stat(path, &found) && found.st_uid == geteuid();
}

static enum outcome connect_to_own(struct connection *control)
{
    char run_dir[PATH_MAX];
    struct stat found;
    const char *session = getenv("XDG_RUNTIME_DIR");
    if (session && *session == '/' && !stat(session, &found) && found.st_uid == geteuid())
        snprintf(run_dir, sizeof run_dir, "%s/appswitch", session);
    else if (only_session_has_switch())
        snprintf(run_dir, sizeof run_dir, "/run/user/%u/appswitch", geteuid());
    else
        snprintf(run_dir, sizeof run_dir, "/tmp/appswitch-%u", geteuid());
    return connect_to(control, run_dir);
}

bool connect_to_switch(struct connection *control, char **arguments)
{
    const char *option = run_dir_option(arguments), *variable = getenv("APPSWITCH_RUN_DIR");
    control->has_run_dir_option = option != NULL;
    if (option || (variable && *variable))
        return connect_to(control, option ? option : variable) == CONNECTED;
    enum outcome own = geteuid() ? connect_to_own(control) : ABSENT;
    if (own == ABSENT)
        return connect_to(control, ROOT_RUN_DIR) == CONNECTED;
    return own == CONNECTED &&
           access(ROOT_RUN_DIR "/control.sock", W_OK); /* if both are usable, Python warns that one hides the other */
}
