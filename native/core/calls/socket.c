/* Handles socket(2) under the kernel generator, as features/kernel/worker/programs.py does: a socket other than TCP is
 * created in the program's private namespace. Each DNS lookup needs one.
 */
#include "calls.h"

#include <linux/sockios.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

/* Return whether the caller is in the network namespace `home`, and not in one that the program has created. */
static bool is_in_namespace(const struct call *call, int home)
{
    char path[40];
    struct stat theirs, ours;
    snprintf(path, sizeof path, "/proc/%u/ns/net", call->raw.pid);
    return !stat(path, &theirs) && !fstat(home, &ours) && theirs.st_ino == ours.st_ino;
}

/* Return the requested socket, or -1. */
static int private_socket(const struct call *call, int home)
{
    int namespace = ioctl((int)as_int(C_METHOD(GET(call->program, diag), fileno)), SIOCGSKNS);
    if (namespace < 0 || setns(own(namespace), CLONE_NEWNET))
        return -1;
    int sock = socket(INT_ARGUMENT(call, 0), INT_ARGUMENT(call, 1) | SOCK_CLOEXEC, INT_ARGUMENT(call, 2));
    if (setns(home, CLONE_NEWNET))
        abort(); /* other programs must not get this one's network; the supervisor starts a new worker */
    return sock < 0 ? -1 : own(sock);
}

/* After any failure, Python repeats the attempt and reports the error. */
bool handle_socket(struct call *call)
{
    int home = (int)as_int(CACHED(own_namespace));
    if (length(GET(call->program, strays)) || !is_in_namespace(call, home))
        return false;
    int sock = private_socket(call, home);
    if (sock < 0 || fchown(sock, (uid_t)GET_INT(GET(call->program, identity), uid), (gid_t)-1))
        return false;
    return !call_answer_with_socket(call, Py_None, sock, cookie_of(sock), INT_ARGUMENT(call, 1) & SOCK_CLOEXEC);
}
