/* Creates a program's namespaces around this process, as launch/namespace_setup.py does on a host with IPv6. That
 * module supplies the addresses, routes and the text of /etc/hosts, through the switch.
 */
#include "launcher.h"
#include <arpa/inet.h>
#include <linux/netlink.h>
#include <sys/mount.h>
#include <sys/statvfs.h>

#define SYSCTL(name) "/proc/sys/net/" name

enum { ACCEPTOR_PORT = 1, DNS_PORT = 53, BACKLOG = 128 };
/* Older C libraries lack these. */
enum { CALL_OPEN_TREE = 428, CALL_MOVE_MOUNT = 429, CALL_MOUNT_SETATTR = 442 };
enum { CLONE_TREE = 1, FROM_DESCRIPTOR = 4, READ_ONLY = 1 };

static bool write_setting(const char *path, const char *value)
{
    return write_file(path, 0, (struct bytes){value, strlen(value)});
}

static bool map_to_itself(const char *path, unsigned id)
{
    char line[32];
    snprintf(line, sizeof line, "%u %u 1", id, id);
    return write_setting(path, line);
}

static bool unshare_all(void)
{
    uid_t uid = geteuid();
    gid_t gid = getegid();
    if (unshare_network(CLONE_NEWNS | (uid ? CLONE_NEWUSER : 0), 0))
        return false;
    if (uid && !(write_setting("/proc/self/setgroups", "deny") && map_to_itself("/proc/self/gid_map", gid) &&
                 map_to_itself("/proc/self/uid_map", uid)))
        return false;
    return !mount("none", "/", NULL, MS_REC | MS_SLAVE, NULL);
}

static bool unshare_with_host_settings(void)
{
    static const char *const inherited[] = {SYSCTL("unix/max_dgram_qlen"), SYSCTL("ipv4/ip_local_port_range")};
    char values[COUNT(inherited)][64] = {0};
    for (size_t at = 0; at < COUNT(inherited); at++)
        read_file(inherited[at], values[at], sizeof *values - 1);
    if (!unshare_all())
        return false;
    for (size_t at = 0; at < COUNT(inherited); at++)
        write_setting(inherited[at], values[at]); /* some kernels hide one in a user namespace */
    return true;
}

static bool has_ipv6(void)
{
    char disabled[8];
    return read_file(SYSCTL("ipv6/conf/lo/disable_ipv6"), disabled, sizeof disabled) > 0 && *disabled == '0';
}

/* Let ping create its sockets. The kernel takes only a range whose ends exist in the user namespace. */
static void allow_icmp_sockets(void)
{
    static const char path[] = SYSCTL("ipv4/ping_group_range");
    char own[32];
    snprintf(own, sizeof own, "%u %u", getegid(), getegid());
    if (geteuid() || !(write_setting(path, "0 2147483647") || write_setting(path, "0 65535")))
        write_setting(path, own);
}

static bool set_sysctls(void)
{
    allow_icmp_sockets();
    write_setting(SYSCTL("ipv4/tcp_fastopen"), "0"); /* the filter refuses MSG_FASTOPEN */
    return write_setting(SYSCTL("ipv4/ip_unprivileged_port_start"), "0") &&
           write_setting(SYSCTL("ipv4/conf/all/rp_filter"), "0") &&
           write_setting(SYSCTL("ipv6/conf/" DEVICE_NAME "/accept_ra"), "0");
}

/* Create an acceptor (SOCK_STREAM) or a socket for DNS queries (SOCK_DGRAM). Return -1 on failure. */
static int bound_socket(const char *address, int type)
{
    uint16_t port = htons(type == SOCK_STREAM ? ACCEPTOR_PORT : DNS_PORT);
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = port};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = port};
    bool is_v6 = inet_pton(AF_INET6, address, &v6.sin6_addr);
    inet_pton(AF_INET, address, &v4.sin_addr);
    int sock = socket(is_v6 ? AF_INET6 : AF_INET, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int only_v6 = !IN6_IS_ADDR_V4MAPPED(&v6.sin6_addr), reuse = type == SOCK_DGRAM;
    if ((is_v6 && setsockopt(sock, IPPROTO_IPV6, IPV6_V6ONLY, &only_v6, sizeof only_v6)) ||
        setsockopt(sock, SOL_SOCKET, SO_REUSEADDR, &reuse, sizeof reuse) ||
        bind(sock, is_v6 ? (struct sockaddr *)&v6 : (struct sockaddr *)&v4, is_v6 ? sizeof v6 : sizeof v4))
        return -1;
    return type == SOCK_STREAM && listen(sock, BACKLOG) ? -1 : sock;
}

static bool open_sockets(int fds[HANDED_OVER])
{
    static const char *const acceptors[] = {"127.0.0.1", "::1", "::ffff:127.0.0.2"};
    static const char *const resolvers[] = {"127.0.0.1", "127.0.0.53", "::1"};
    for (int at = 0; at < 3; at++)
        if ((fds[ACCEPTORS + at] = bound_socket(acceptors[at], SOCK_STREAM)) < 0 ||
            (fds[DNS + at] = bound_socket(resolvers[at], SOCK_DGRAM)) < 0 ||
            (fds[DIAGS + at] = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_SOCK_DIAG)) < 0)
            return false;
    return (fds[ROUTE] = route_socket()) >= 0;
}

/* Create a sandbox's socket to the switch (control/sandbox_socket.py). */
static bool open_restricted_socket(struct launch *launch)
{
    return !launch->sandbox.size || (launch->fds[RESTRICTED] = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0)) >= 0;
}

/* Mounts `source` read-only over `target`, even if that is a symbolic link. */
static bool mount_over(const char *target, const char *source)
{
    uint64_t attributes[4] = {READ_ONLY};
    int tree = (int)syscall(CALL_OPEN_TREE, AT_FDCWD, source, CLONE_TREE | O_CLOEXEC);
    return tree >= 0 && !syscall(CALL_MOUNT_SETATTR, tree, "", AT_EMPTY_PATH, attributes, sizeof attributes) &&
           !syscall(CALL_MOVE_MOUNT, tree, "", AT_FDCWD, target, FROM_DESCRIPTOR) && !close(tree);
}

/* Write a file into the program's private directory, with the name of `target` and a suffix. Return its path. */
static const char *write_own_file(const char *run_dir, const char *target, const char *suffix, struct bytes text)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/stats%s%s", run_dir, strrchr(target, '/'), suffix);
    return write_file(path, O_CREAT, text) ? path : NULL;
}

static bool mount_own_file(const char *run_dir, const char *target, struct bytes text)
{
    const char *path = write_own_file(run_dir, target, "", text);
    return path && mount_over(target, path);
}

static bool mount_account_file(const char *run_dir, const struct account_file *file)
{
    return !file->added.size || (write_own_file(run_dir, file->path, "-added", file->added) &&
                                 mount_own_file(run_dir, file->path, file->text));
}

/* Mount the program's own files of /etc, as launch/host_files.py does. */
static bool mount_host_files(const struct launch *launch)
{
    char staging[PATH_MAX], resolv_conf[PATH_MAX];
    const char *run_dir = launch->control.run_dir;
    const struct recipe *recipe = &launch->recipe;
    struct stat found;
    snprintf(staging, sizeof staging, "%s/stats", run_dir);
    snprintf(resolv_conf, sizeof resolv_conf, "%s/resolv.conf", run_dir);
    return !mount("none", staging, "tmpfs", MS_NOSUID | MS_NODEV, "mode=755,size=0") &&
           (lstat("/etc/resolv.conf", &found) || mount_over("/etc/resolv.conf", resolv_conf)) &&
           mount_own_file(run_dir, "/etc/hosts", recipe->hosts) &&
           (!recipe->nsswitch.size || mount_own_file(run_dir, nsswitch_path(), recipe->nsswitch)) &&
           mount_account_file(run_dir, &launch->accounts.users) &&
           mount_account_file(run_dir, &launch->accounts.groups);
}

/* Mount the user's copies of root's files, as launch/root_files.py does. */
static bool mount_root_files(const char *run_dir, const struct root_files *files)
{
    char copy[PATH_MAX];
    int copies = 0;
    for (const struct root_file *file = files->all; file < files->all + files->count; file++) {
        if (!file->needs_copy)
            continue;
        snprintf(copy, sizeof copy, "%s/stats/copy%d", run_dir, copies++);
        if (!write_file(copy, O_CREAT, file->text) || chmod(copy, 0600) || !mount_over(file->path, copy))
            return false;
    }
    return true;
}

/* Mount the program's interfaces over the host's in /sys where that is allowed, as launch/sysfs.py does. */
static bool mount_interfaces(const char *run_dir)
{
    static const char *const directories[] = {"/sys/class/net", "/sys/devices/virtual/net"};
    char path[PATH_MAX];
    struct statvfs host;
    snprintf(path, sizeof path, "%s/stats/sys", run_dir);
    if (access(*directories, F_OK) || statvfs("/sys", &host) || host.f_flag & ST_RDONLY || mkdir(path, 0777) ||
        mount("sysfs", path, "sysfs", MS_NOSUID | MS_NODEV, NULL))
        return true;
    for (size_t at = 0; at < COUNT(directories); at++) {
        snprintf(path, sizeof path, "%s/stats%s", run_dir, directories[at]);
        if (!mount_over(directories[at], path))
            return false;
    }
    return true;
}

/* Mount other files over some of the host's, as launch/covers.py does. That also handles a source that is missing. */
static bool mount_covers(void)
{
    char lines[4 * PATH_MAX], *rest = lines;
    const char *given = getenv(COVERS_VARIABLE);
    if (snprintf(lines, sizeof lines, "%s", given ? given : "") >= (int)sizeof lines)
        return false;
    for (char *target, *source; (target = strsep(&rest, "\n")) && (source = strsep(&rest, "\n"));)
        if (!access(target, F_OK) && mount(source, target, NULL, MS_BIND, NULL))
            return false;
    return true;
}

/* Build the namespaces. Steps that a host may not support come first, so they fail before the program is registered. */
bool build_namespaces(struct launch *launch)
{
    return unshare_with_host_settings() && has_ipv6() && open_device(launch) && set_sysctls() &&
           (launch->sandbox.size || mount_covers()) && ask_for_recipe(launch) &&
           configure_network(launch->recipe.netlink) && open_sockets(launch->fds) && open_restricted_socket(launch) &&
           mount_host_files(launch) && mount_root_files(launch->control.run_dir, &launch->root_files) &&
           mount_interfaces(launch->control.run_dir);
}
