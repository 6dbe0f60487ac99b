/* The compiled launcher of `appswitch run` (../README.md). A function returns false to leave the start to Python. All
 * descriptors are close-on-exec, so none needs closing after a failure.
 */
#pragma once
#define _GNU_SOURCE
#include "../container/confine.h"
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>

#define DEVICE_NAME "as0"
#define COVERS_VARIABLE "APPSWITCH_COVERS"
#define COUNT(array) (sizeof(array) / sizeof *(array))

/* The descriptors that `attach` sends to the switch, in this order (switch/supervisor/programs/descriptors.py). */
enum { LISTENER, DEVICE, ACCEPTORS, DIAGS = ACCEPTORS + 3, DNS = DIAGS + 3, ROUTE = DNS + 3, HANDED_OVER };
/* A sandbox has three more. */
enum { RESTRICTED = HANDED_OVER, LAYOUT, INOTIFY, HANDED_OVER_BY_SANDBOX };
/* The maximum size of the arguments, of /etc/hosts and of nsswitch.conf that the switch accepts. */
enum { MAX_TEXT = 32 << 10 };

struct bytes {
    const char *data;
    size_t size;
};

struct connection {
    int sock;
    uid_t uid; /* of the switch */
    bool has_run_dir_option;
    char run_dir[96];
};

/* The replies to `launch-veth` and to `launch`. Each is valid until the next request. */
struct veth_recipe {
    struct bytes hidden_netlink, probe, own_netlink;
};

struct recipe {
    struct bytes warnings, netlink, hosts, nsswitch, filter; /* `nsswitch` is empty if the host's file works */
};

struct namespaces {
    int user, mounts, network, root, directory;
};

/* The files whose owner ssh or PostgreSQL checks. */
struct root_files {
    size_t count;
    struct root_file {
        const char *path;
        struct bytes text;
        bool needs_copy;
    } all[128];
};

/* /etc/passwd and /etc/group with the caller's entries. `added` is empty if the host's file has them. */
struct accounts {
    struct account_file {
        const char *path;
        struct bytes text, added;
    } users, groups;
};

/* The process that builds a sandbox's file system, the socket to it, and the path of the working folder. */
struct builder {
    pid_t pid;
    int channel;
    char *folder;
};

/* The names and addresses of running programs, and whether a variable has each (model/serving/placement.py). */
struct peer_names {
    char *text;
    size_t count;
    struct peer_name {
        struct bytes name;
        bool is_found;
    } all[512];
};

struct launch {
    char **arguments; /* those after `run` */
    struct connection control;
    struct recipe recipe;
    struct namespaces namespaces;
    struct root_files root_files;
    struct accounts accounts;
    struct builder builder;
    struct peer_names peers;
    const char *device_kind;
    int ifindex, fds[HANDED_OVER_BY_SANDBOX];
    struct bytes sandbox; /* with --sandbox, the options for its Python part, each followed by a zero byte */
};

/* find_switch.c */
bool connect_to_switch(struct connection *control, char **arguments);

/* requests.c */
char **ask_for_command(struct launch *launch);
bool ask_for_veth(struct launch *launch, int namespace_fd, struct veth_recipe *recipe);
bool ask_for_recipe(struct launch *launch);
void withdraw(struct launch *launch);
void attach(struct launch *launch);

/* peer_names.c */
bool find_peer_names(struct peer_names *peers, struct bytes running);

/* namespaces.c */
bool build_namespaces(struct launch *launch);

/* root_files.c */
bool read_root_files(struct root_files *files);

/* accounts.c */
bool read_accounts(struct accounts *accounts);

/* device.c */
bool open_device(struct launch *launch);

/* netlink.c */
int route_socket(void);
bool configure_network(struct bytes requests);
int watch_links(void);
bool wait_until_running(int watch, int ifindex);

/* entering.c */
long landlock_version(void);
bool children_share_pid_namespace(void);
bool prepare_namespaces(struct launch *launch);
bool enter_namespaces(struct launch *launch);
void confine(struct launch *launch);

/* apparmor.c */
void leave_own_profile(void);

/* sandbox.c */
bool start_builder(struct launch *launch, char **argv, const char *path);
void stop_builder(const struct launch *launch);
void begin_sandbox(struct launch *launch);
void finish_sandbox(const struct launch *launch, char **command);

/* job.c */
void start_job(char **command);

/* signals.c */
void ignore_write_signals(void);
void restore_write_signals(void);
char *ignored_signals_option(void);

/* program.c */
bool find_program(const char *name, char path[PATH_MAX]);
const char *base_name(const char *path);
bool may_need_privileges(const char *path);
_Noreturn void exec_program(char *path, char **command);
_Noreturn void exec_python(char **argv);

/* files.c */
bool is_plain(const char *text);
ssize_t read_file(const char *path, char *buffer, size_t capacity);
char *read_regular(const char *path, struct stat *status);
const char *nsswitch_path(void);
bool write_file(const char *path, int flags, struct bytes text);
__attribute__((format(printf, 2, 3))) _Noreturn void fail(int code, const char *format, ...);
