/* Reads and writes small files, and reports errors on standard error. */
#include "launcher.h"
#include <stdarg.h>

enum { MAX_PLAIN_LENGTH = 256, MAX_SIZE = 4 << 20 };

/* Return whether a string needs no escaping in JSON or in Python's messages (util/text/diagnostics.py). */
bool is_plain(const char *text)
{
    for (const char *at = text; *at; at++)
        if (*at < ' ' || *at > '~' || *at == '"' || *at == '\\')
            return false;
    return strlen(text) <= MAX_PLAIN_LENGTH;
}

/* Returns the size, or -1 if the file cannot be read or is not smaller than the buffer. */
ssize_t read_file(const char *path, char *buffer, size_t capacity)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -1;
    size_t size = 0;
    ssize_t more = -1;
    while (size < capacity && (more = read(fd, buffer + size, capacity - size)) > 0)
        size += (size_t)more;
    close(fd);
    return more ? -1 : (ssize_t)size;
}

/* Return the text of a regular file with a final zero byte, and its status from the same descriptor, or NULL. */
char *read_regular(const char *path, struct stat *status)
{
    if (stat(path, status) || !S_ISREG(status->st_mode)) /* opening a pipe or a device has effects */
        return NULL;
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0)
        return NULL;
    char *text = NULL;
    if (!fstat(fd, status) && S_ISREG(status->st_mode) && status->st_size <= MAX_SIZE)
        text = calloc((size_t)status->st_size + 1, 1);
    if (text && read(fd, text, (size_t)status->st_size) != status->st_size)
        text = NULL;
    close(fd);
    return text;
}

/* Return the path of the file that the C library reads, as launch/nsswitch.py does. */
const char *nsswitch_path(void)
{
    struct stat found;
    return lstat("/etc/nsswitch.conf", &found) ? "/usr/etc/nsswitch.conf" : "/etc/nsswitch.conf";
}

/* Write a file. With O_CREAT it becomes world-readable, whatever the umask is. */
bool write_file(const char *path, int flags, struct bytes text)
{
    int fd = open(path, O_WRONLY | O_CLOEXEC | flags, 0644);
    if (fd < 0 || write(fd, text.data, text.size) != (ssize_t)text.size || (flags & O_CREAT && fchmod(fd, 0644)))
        return false;
    return !close(fd);
}

void fail(int code, const char *format, ...)
{
    char text[2048];
    va_list values;
    va_start(values, format);
    vsnprintf(text, sizeof text, format, values);
    va_end(values);
    for (char *at = text; *at; at++)
        if (*at < ' ' || *at > '~')
            *at = '?';
    dprintf(STDERR_FILENO, "appswitch: %s\n", text);
    _exit(code);
}
