/* Finds the program on PATH and executes it, as launch/execution.py does, or executes Python. */
#include "launcher.h"

static bool is_executable(const char *path)
{
    struct stat found;
    return !stat(path, &found) && S_ISREG(found.st_mode) && !access(path, X_OK);
}

bool find_program(const char *name, char path[PATH_MAX])
{
    if (!is_plain(name))
        return false;
    if (strchr(name, '/'))
        return is_executable(strcpy(path, name));
    for (const char *directory = getenv("PATH"); directory;) {
        int size = (int)strcspn(directory, ":");
        const char *slash = size && directory[size - 1] != '/' ? "/" : "";
        if (snprintf(path, PATH_MAX, "%.*s%s%s", size, directory, slash, name) < PATH_MAX && is_executable(path))
            return true;
        directory = directory[size] ? directory + size + 1 : NULL;
    }
    return false;
}

const char *base_name(const char *path) { return strrchr(path, '/') ? strrchr(path, '/') + 1 : path; }

/* Return whether launch/privileged_programs.py may have a warning for this program. */
bool may_need_privileges(const char *path)
{
    static const char *const names[] = {"snap",     "snap-confine", "podman", "sudo",  "sudo-rs",
                                        "sudoedit", "su",           "doas",   "pkexec"};
    char real[PATH_MAX];
    if (!realpath(path, real))
        return false;
    for (size_t at = 0; at < COUNT(names); at++)
        if (!strcmp(base_name(path), names[at]) || !strcmp(base_name(real), names[at]))
            return true;
    return false;
}

/* Execute the program. `command` points into main()'s argv, so the entry before it may be overwritten. */
void exec_program(char *path, char **command)
{
    const char *name = command[0];
    restore_write_signals();
    execv(path, command);
    if (errno == ENOEXEC) {
        command[-1] = "/bin/sh";
        command[0] = path;
        execv(command[-1], command - 1);
    }
    if (errno != ENOENT)
        fail(NOT_EXECUTABLE, "%s: %s", name, strerror(errno));
    fail(NOT_FOUND, "%s: %s", name, access(path, F_OK) ? "not found" : "its interpreter was not found");
}

/* Execute Python with the script, and with -E unless it is being debugged (util/installation/interpreter.py). `argv` is
 * as main() gets it, and is changed. */
void exec_python(char **argv)
{
    const char *debugging = getenv("APPSWITCH_DEBUG_PYTHON");
    size_t count = 0;
    while (argv[count])
        count++;
    char **python = calloc(count + 3, sizeof *python), **next = python, *space = strchr(argv[1], ' ');
    if (!python)
        fail(FAILED, "cannot execute Python: out of memory");
    *next++ = argv[1];
    if (!debugging || !*debugging)
        *next++ = "-E";
    if ((*next = ignored_signals_option()))
        next++;
    if (space) {
        *space = '\0';
        *next++ = space + 1;
    }
    memcpy(next, argv + 2, (count - 2) * sizeof *argv);
    execv(python[0], python);
    fail(errno == ENOENT ? NOT_FOUND : NOT_EXECUTABLE, "cannot execute %s (%s): reinstall AppSwitch", python[0],
         strerror(errno));
}
