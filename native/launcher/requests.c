/* Sends the launcher's requests to the switch (control/wire.py). switch/supervisor/programs/launch_requests.py answers
 * them. */
#include "launcher.h"
#include <arpa/inet.h>
#include <poll.h>
#include <stdarg.h>
#include <strings.h>
#include <sys/utsname.h>

/* The first timeout is short, because Python would then wait for a stuck switch again. */
enum { CHECK_SECONDS = 5, REPLY_SECONDS = 20 };
static const char GRANTED[] = "{\"ok\":true}", REFUSED[] = "{\"ok\":false,\"error\":\"";

/* Holds a request, and then its reply. */
static struct {
    size_t size;
    bool is_truncated;
    char data[4 * MAX_TEXT];
} buffer;

__attribute__((format(printf, 1, 2))) static void add(const char *format, ...)
{
    size_t capacity = sizeof buffer.data - buffer.size;
    va_list values;
    va_start(values, format);
    size_t size = (size_t)vsnprintf(buffer.data + buffer.size, capacity, format, values);
    va_end(values);
    if (size < capacity)
        buffer.size += size;
    else
        buffer.is_truncated = true;
}

/* Append bytes to a JSON string, one character for each byte. */
static void add_bytes(const char *data, size_t size)
{
    for (size_t at = 0; at < size && !buffer.is_truncated; at++) {
        unsigned char byte = (unsigned char)data[at];
        add(byte < ' ' || byte > '~' || byte == '"' || byte == '\\' ? "\\u%04x" : "%c", byte);
    }
}

static void start_request(const char *operation)
{
    buffer.size = sizeof(uint32_t); /* for the length */
    add("{\"op\":\"%s\"", operation);
}

/* Return whether a variable's name ends like those of model/options/proxy_variables.py. */
static bool has_proxy_variables(void)
{
    static const char ENDING[] = "_proxy";
    const size_t ending_size = sizeof ENDING - 1;
    for (char **entry = environ; *entry; entry++) {
        size_t size = strcspn(*entry, "=");
        if (size > ending_size && !strncasecmp(*entry + size - ending_size, ENDING, ending_size))
            return true;
    }
    return false;
}

static void add_arguments(const struct launch *launch)
{
    add(",\"has_proxy_variables\":%s", has_proxy_variables() ? "true" : "false");
    add(",\"build\":\"%s\",\"run_dir\":\"%s\",\"has_run_dir_option\":%s,\"arguments\":\"", BUILD_ID,
        launch->control.run_dir, launch->control.has_run_dir_option ? "true" : "false");
    for (char **argument = launch->arguments; *argument; argument++)
        add_bytes(*argument, strlen(*argument) + 1);
    add("\"");
}

/* Read exactly `size` bytes. On failure errno is set: ETIMEDOUT, or ECONNRESET if the switch has exited, for example.
 */
static bool receive(int sock, void *into, size_t size, int seconds)
{
    for (size_t done = 0; done < size;) {
        int ready = poll(&(struct pollfd){.fd = sock, .events = POLLIN}, 1, seconds * 1000);
        ssize_t more = ready > 0 ? read(sock, (char *)into + done, size - done) : -1;
        if (more <= 0) {
            errno = !ready ? ETIMEDOUT : !more ? ECONNRESET : errno;
            return false;
        }
        done += (size_t)more;
    }
    return true;
}

/* Completes the request and sends it, with `count` descriptors. Reads the reply. */
static bool exchange(int sock, const int *fds, size_t count, int seconds)
{
    add("}");
    uint32_t length = htonl((uint32_t)(buffer.size - sizeof length));
    memcpy(buffer.data, &length, sizeof length);
    _Alignas(struct cmsghdr) char rights[CMSG_SPACE(HANDED_OVER_BY_SANDBOX * sizeof *fds)] = {0};
    struct msghdr message = {.msg_iov = &(struct iovec){buffer.data, buffer.size}, .msg_iovlen = 1};
    if (count) {
        message.msg_control = rights;
        message.msg_controllen = (socklen_t)CMSG_SPACE(count * sizeof *fds);
        struct cmsghdr *header = CMSG_FIRSTHDR(&message);
        header->cmsg_len = (socklen_t)CMSG_LEN(count * sizeof *fds);
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        memcpy(CMSG_DATA(header), fds, count * sizeof *fds);
    }
    errno = EMSGSIZE;
    if (buffer.is_truncated || sendmsg(sock, &message, MSG_NOSIGNAL) != (ssize_t)buffer.size ||
        !receive(sock, &length, sizeof length, seconds) || ntohl(length) >= sizeof buffer.data)
        return false;
    buffer.size = ntohl(length);
    buffer.data[buffer.size] = '\0';
    return receive(sock, buffer.data, buffer.size, seconds);
}

static bool read_u32(struct bytes *rest, size_t *number)
{
    uint32_t raw;
    if (rest->size < sizeof raw)
        return false;
    memcpy(&raw, rest->data, sizeof raw);
    *rest = (struct bytes){rest->data + sizeof raw, rest->size - sizeof raw};
    *number = ntohl(raw);
    return true;
}

/* Split a successful reply: a zero byte, then exactly these parts, each prefixed by its length. A refusal is JSON. */
static bool split_reply(struct bytes *parts[], size_t count)
{
    if (!buffer.size || buffer.data[0])
        return false;
    struct bytes rest = {buffer.data + 1, buffer.size - 1};
    for (size_t at = 0, size; at < count; at++) {
        if (!read_u32(&rest, &size) || size > rest.size)
            return false;
        *parts[at] = (struct bytes){rest.data, size};
        rest = (struct bytes){rest.data + size, rest.size - size};
    }
    return !rest.size;
}

/* Returns where the command begins among the arguments, or NULL. Nothing is registered yet. */
char **ask_for_command(struct launch *launch)
{
    static char sandbox_options[2 * MAX_TEXT];
    struct bytes part, sandbox, running;
    size_t index, count = 0;
    while (launch->arguments[count])
        count++;
    start_request("launch-check");
    add_arguments(launch);
    if (!exchange(launch->control.sock, NULL, 0, CHECK_SECONDS) ||
        !split_reply((struct bytes *[]){&part, &sandbox, &running}, 3) || !read_u32(&part, &index) || index >= count ||
        sandbox.size > sizeof sandbox_options || !find_peer_names(&launch->peers, running))
        return NULL;
    if (sandbox.size && sandbox.data[sandbox.size - 1]) /* each option must end with a zero byte */
        return NULL;
    launch->sandbox = (struct bytes){memcpy(sandbox_options, sandbox.data, sandbox.size), sandbox.size};
    return launch->arguments + index;
}

bool ask_for_veth(struct launch *launch, int namespace_fd, struct veth_recipe *recipe)
{
    struct bytes *parts[] = {&recipe->hidden_netlink, &recipe->probe, &recipe->own_netlink};
    start_request("launch-veth");
    add(",\"namespace_fd\":%d", namespace_fd);
    return exchange(launch->control.sock, NULL, 0, CHECK_SECONDS) && split_reply(parts, COUNT(parts));
}

/* Registers the program. Its hostname and its files in /etc may differ from those of the switch. */
bool ask_for_recipe(struct launch *launch)
{
    static char hosts[MAX_TEXT], nsswitch[MAX_TEXT];
    struct utsname system;
    ssize_t size = read_file("/etc/hosts", hosts, sizeof hosts);
    ssize_t nsswitch_size = access(nsswitch_path(), R_OK) ? 0 : read_file(nsswitch_path(), nsswitch, sizeof nsswitch);
    if (size < 0 || nsswitch_size < 0 || uname(&system) || !is_plain(system.nodename))
        return false;
    start_request("launch");
    add_arguments(launch);
    add(",\"device_kind\":\"%s\"", launch->device_kind);
    add(",\"ifindex\":%d,\"nodename\":\"%s\",\"hosts\":\"", launch->ifindex, system.nodename);
    add_bytes(hosts, (size_t)size);
    add("\",\"nsswitch\":\"");
    add_bytes(nsswitch, (size_t)nsswitch_size);
    add("\"");
    struct recipe *recipe = &launch->recipe;
    struct bytes *parts[] = {&recipe->warnings, &recipe->netlink, &recipe->hosts, &recipe->nsswitch, &recipe->filter};
    if (!exchange(launch->control.sock, NULL, 0, REPLY_SECONDS) || !split_reply(parts, COUNT(parts)))
        return false;
    size_t length = recipe->filter.size / sizeof(struct sock_filter);
    return length && length <= BPF_MAXINSNS && !(recipe->filter.size % sizeof(struct sock_filter));
}

/* Returns when the switch has released the identity and its ports, so that Python can ask for them again. */
void withdraw(struct launch *launch)
{
    shutdown(launch->control.sock, SHUT_WR);
    receive(launch->control.sock, &(char){0}, 1, CHECK_SECONDS);
}

static void add_peers(const struct peer_names *peers)
{
    const char *separator = "";
    add(",\"peers\":[");
    for (const struct peer_name *peer = peers->all; peer < peers->all + peers->count; peer++) {
        if (!peer->is_found)
            continue;
        add("%s\"", separator);
        add_bytes(peer->name.data, peer->name.size);
        add("\"");
        separator = ",";
    }
    add("]");
}

/* Returns when a worker has taken the program over. The messages are those of control/client.py. */
void attach(struct launch *launch)
{
    const char *run_dir = launch->control.run_dir;
    start_request("attach");
    add_peers(&launch->peers);
    add(",\"device\":{\"kind\":\"%s\",\"ifindex\":%d}", launch->device_kind, launch->ifindex);
    add(",\"fds\":{\"listener\":1,\"device\":1,\"acceptors\":3,\"diags\":3,\"dns\":3,\"route\":1");
    add("%s}", launch->sandbox.size ? ",\"restricted\":1,\"sandbox\":2" : "");
    size_t count = launch->sandbox.size ? HANDED_OVER_BY_SANDBOX : HANDED_OVER;
    if (!exchange(launch->control.sock, launch->fds, count, REPLY_SECONDS)) {
        if (errno == ETIMEDOUT)
            fail(FAILED,
                 "the switch in %s does not answer: see %s/switch.log, or stop it with `appswitch down --force`",
                 run_dir, run_dir);
        fail(FAILED, "the switch in %s did not answer (%s): see %s/switch.log, then try again", run_dir,
             errno == ECONNRESET || errno == EPIPE ? "it ended" : strerror(errno), run_dir);
    }
    if (!strcmp(buffer.data, GRANTED))
        return;
    size_t frame = strlen(REFUSED) + strlen("\"}");
    if (buffer.size <= frame || memcmp(buffer.data, REFUSED, strlen(REFUSED)))
        fail(FAILED, "the switch refused without giving a reason");
    fail(FAILED, "%.*s", (int)(buffer.size - frame), buffer.data + strlen(REFUSED));
}
