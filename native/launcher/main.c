/* appswitch-launcher 'PYTHON [OPTION]' SCRIPT [ARG]...: the interpreter of the `appswitch` script.
 *
 * It handles the common cases of `appswitch run` itself. For everything else it executes Python with the script, as the
 * kernel would have.
 */
#include "launcher.h"
#include <sys/prctl.h>

enum { MAX_VARIABLES = 1024 };

/* Return whether Python would pass the environment on unchanged. It drops repeated names and malformed entries. */
static bool has_regular_environment(void)
{
    for (char **entry = environ; *entry; entry++) {
        size_t size = strcspn(*entry, "=");
        if (!size || !(*entry)[size] || entry - environ >= MAX_VARIABLES)
            return false;
        for (char **earlier = environ; earlier < entry; earlier++)
            if (!strncmp(*earlier, *entry, size + 1))
                return false;
    }
    return true;
}

static bool is_ordinary_process(void)
{
    const char *without = getenv("APPSWITCH_WITHOUT");
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
        if (fcntl(fd, F_GETFD) < 0)
            return false;
    /* A seccomp filter may be AppSwitch's own or another supervisor's, or may forbid a later step. */
    return !(without && *without) && !prctl(PR_GET_SECCOMP, 0L, 0L, 0L, 0L) && getuid() == geteuid() &&
           getgid() == getegid() && has_regular_environment();
}

/* Returns only if Python is to start the program. */
static void run(char **argv)
{
    char **arguments = argv + 4;
    static struct launch launch;
    char path[PATH_MAX];
    launch.arguments = arguments;
    if (!is_ordinary_process() || !connect_to_switch(&launch.control, arguments))
        return;
    char **command = ask_for_command(&launch);
    if (!command || !find_program(command[0], path))
        return;
    if (launch.control.uid && access(path, R_OK)) /* only root's switch can inspect an unreadable program */
        return;
    if (geteuid() && (may_need_privileges(path) || !read_root_files(&launch.root_files)))
        return;
    bool is_sandbox = launch.sandbox.size;
    if (is_sandbox ? !start_builder(&launch, argv, path)
                   : !read_accounts(&launch.accounts)) /* a builder does that too */
        return;
    if (!prepare_namespaces(&launch) || !enter_namespaces(&launch)) {
        if (is_sandbox)
            stop_builder(&launch);
        withdraw(&launch);
        return;
    }
    leave_own_profile(); /* not earlier, because Python would need it to create the namespaces */
    if (launch.recipe.warnings.size)
        dprintf(STDERR_FILENO, "%.*s", (int)launch.recipe.warnings.size, launch.recipe.warnings.data);
    if (is_sandbox)
        begin_sandbox(&launch);
    confine(&launch);
    attach(&launch);
    if (is_sandbox)
        finish_sandbox(&launch, command);
    unsetenv(COVERS_VARIABLE);
    exec_program(path, command);
}

int main(int argc, char **argv)
{
    if (argc < 3)
        fail(FAILED, "this is the interpreter of the `appswitch` command: run that instead");
    ignore_write_signals();
    if (argc > 4 && !strcmp(argv[3], "run"))
        run(argv);
    exec_python(argv);
}
