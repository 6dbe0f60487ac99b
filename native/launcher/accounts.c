/* Asks nscd for the caller's user and groups that /etc/passwd and /etc/group lack, as launch/accounts.py does. A static
 * program cannot use the C library for that. Nothing is freed, because the process is about to execute a program.
 */
#include "launcher.h"
#include <sys/time.h>
#include <sys/un.h>

#define NSCD_SOCKET "/var/run/nscd/socket"

enum { PROTOCOL_VERSION = 2, USER_BY_ID = 1, GROUP_BY_ID = 3, FOUND = 1 };
enum { REPLY_SECONDS = 5, MAX_REPLY = 1 << 20 };

/* The reply for a user. Its five strings follow, each with a final zero byte. */
struct user_header {
    uint32_t version, found, name_size, password_size, uid, gid, full_name_size, home_size, shell_size;
};

/* The reply for a group. The size of each member's name follows, and then the strings. */
struct group_header {
    uint32_t version, found, name_size, password_size, gid, member_count;
};

/* Return whether the third field of a line is this number. */
static bool is_listed(const char *text, unsigned id)
{
    char wanted[16];
    size_t size = (size_t)snprintf(wanted, sizeof wanted, ":%u:", id);
    for (const char *line = text; *(line += strspn(line, "\n")); line += strcspn(line, "\n")) {
        const char *colon = line + strcspn(line, ":\n");
        if (*line != '#' && *colon == ':' && !strncmp(colon + 1 + strcspn(colon + 1, ":\n"), wanted, size))
            return true;
    }
    return false;
}

/* Get nscd's reply, which is valid until the next request. It is empty if nscd has no entry, or is not running. */
static bool ask_nscd(uint32_t type, unsigned id, struct bytes *reply)
{
    static char data[MAX_REPLY];
    struct {
        uint32_t version, type, key_size;
        char key[16];
    } request = {PROTOCOL_VERSION, type, 0, ""};
    request.key_size = (uint32_t)snprintf(request.key, sizeof request.key, "%u", id) + 1;
    struct sockaddr_un address = {AF_UNIX, NSCD_SOCKET};
    struct timeval timeout = {.tv_sec = REPLY_SECONDS};
    int sock = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (sock < 0 || setsockopt(sock, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) ||
        setsockopt(sock, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout))
        return false;
    size_t size = 0;
    ssize_t more = 0;
    if (!connect(sock, (struct sockaddr *)&address, sizeof address) &&
        send(sock, &request, sizeof request - sizeof request.key + request.key_size, MSG_NOSIGNAL) > 0)
        while (size < sizeof data && (more = read(sock, data + size, sizeof data - size)) > 0)
            size += (size_t)more;
    close(sock);
    uint32_t start[2] = {0};
    memcpy(start, data, size < sizeof start ? 0 : sizeof start);
    *reply = (struct bytes){data, start[0] == PROTOCOL_VERSION && start[1] == FOUND ? size : 0};
    return !more;
}

/* Take bytes from the start of a reply. Return NULL if it is too short. */
static const char *take(struct bytes *reply, size_t size)
{
    const char *start = reply->data;
    if (size > reply->size)
        return NULL;
    *reply = (struct bytes){start + size, reply->size - size};
    return start;
}

/* Write the reply's next string as a field, without the separators that a directory may allow in it. */
static bool copy_field(FILE *lines, struct bytes *reply, size_t size, const char *ending)
{
    const char *field = take(reply, size);
    for (size_t at = 0; field && at < size && field[at]; at++)
        fputc(field[at] == ':' || field[at] == '\n' ? ' ' : field[at], lines);
    return field && fputs(ending, lines) >= 0;
}

static bool write_user(FILE *lines, struct bytes reply)
{
    struct user_header user;
    const char *header = take(&reply, sizeof user);
    return header && memcpy(&user, header, sizeof user) && copy_field(lines, &reply, user.name_size, ":") &&
           take(&reply, user.password_size) && fprintf(lines, "x:%u:%u:", user.uid, user.gid) > 0 &&
           copy_field(lines, &reply, user.full_name_size, ":") && copy_field(lines, &reply, user.home_size, ":") &&
           copy_field(lines, &reply, user.shell_size, "\n");
}

static bool write_group(FILE *lines, struct bytes reply)
{
    struct group_header group;
    uint32_t size;
    const char *header = take(&reply, sizeof group), *sizes;
    if (!header || !memcpy(&group, header, sizeof group) || !(sizes = take(&reply, group.member_count * sizeof size)) ||
        !copy_field(lines, &reply, group.name_size, ":") || !take(&reply, group.password_size) ||
        fprintf(lines, "x:%u:", group.gid) < 0)
        return false;
    for (size_t at = 0; at < group.member_count; at++) {
        memcpy(&size, sizes + at * sizeof size, sizeof size);
        if (!copy_field(lines, &reply, size, at + 1 < group.member_count ? "," : ""))
            return false;
    }
    return fputc('\n', lines) != EOF;
}

/* Fill in `file` if it lacks one of these IDs. Only the first ID may be repeated. */
static bool extend(struct account_file *file, uint32_t type, const unsigned *ids, size_t count)
{
    struct stat status;
    char *added, *whole;
    size_t size;
    const char *text = read_regular(file->path, &status);
    FILE *lines = text ? open_memstream(&added, &size) : NULL;
    if (!lines)
        return false;
    bool is_done = true;
    for (size_t at = 0; is_done && at < count; at++) {
        struct bytes reply;
        if ((at && ids[at] == *ids) || is_listed(text, ids[at]))
            continue;
        is_done = ask_nscd(type, ids[at], &reply) &&
                  (!reply.size || (type == USER_BY_ID ? write_user : write_group)(lines, reply));
    }
    if (fclose(lines) || !is_done)
        return false;
    const char *separator = *text && text[strlen(text) - 1] != '\n' ? "\n" : "";
    if (asprintf(&whole, "%s%s%s", text, separator, added) < 0)
        return false;
    file->added = (struct bytes){added, size};
    file->text = (struct bytes){whole, strlen(whole)};
    return true;
}

/* This must precede the user namespace, in which the supplementary groups have no numbers. */
bool read_accounts(struct accounts *accounts)
{
    static gid_t gids[1 + NGROUPS_MAX];
    if (access(NSCD_SOCKET, F_OK))
        return true;
    uid_t uid = geteuid();
    gids[0] = getegid();
    int count = getgroups(NGROUPS_MAX, gids + 1);
    *accounts = (struct accounts){{.path = "/etc/passwd"}, {.path = "/etc/group"}};
    return count >= 0 && extend(&accounts->users, USER_BY_ID, &uid, 1) &&
           extend(&accounts->groups, GROUP_BY_ID, gids, 1 + (size_t)count);
}
