/* Changes the registrations in the caller's epoll, as linux/process/epoll.py does. */
#include "transports.h"

/* Add one of our files to the attempt's epoll, or delete it, and return the result of epoll_ctl(). An epoll identifies
 * an item by file and descriptor number, so the file is briefly placed at the caller's number in our own table.
 */
int epoll_try_change(const struct attempt *attempt, int operation, int fd)
{
    struct epoll_event event = attempt->registration;
    int number = attempt->number;
    if (fd == number)
        return epoll_ctl(attempt->epoll, operation, number, &event);
    int saved = fcntl(number, F_DUPFD_CLOEXEC, 0);
    if (saved >= 0 || errno != EBADF)
        own(saved);
    checked(dup3(fd, number, O_CLOEXEC));
    int result = epoll_ctl(attempt->epoll, operation, number, &event), error = errno;
    if (saved >= 0) {
        dup3(saved, number, O_CLOEXEC);
        close_now(saved);
    } else {
        close(number);
    }
    errno = error;
    return result;
}

/* Make that change if the attempt has an epoll. Another thread of the program may have deleted the item already. */
void epoll_change(const struct attempt *attempt, int operation, int fd)
{
    if (attempt->epoll < 0)
        return;
    int result = epoll_try_change(attempt, operation, fd);
    if (operation != EPOLL_CTL_DEL || errno != ENOENT)
        checked(result);
}
