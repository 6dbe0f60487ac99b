/* Finds the files that ssh and PostgreSQL accept only because root owns them, as launch/root_files.py does.
 * Nothing is freed, because the process is about to execute a program.
 */
#include "launcher.h"
#include <glob.h>

#define KEYWORD "include"
#define BLANKS " \t\r"

/* The permission bits for which each program refuses a file of root's. */
enum { SSH_REFUSES = 022, POSTGRESQL_REFUSES = 037 };

static bool visit(struct root_files *files, const char *path, const char *directory);

static bool visit_matches(struct root_files *files, const char *word, const char *directory)
{
    char *pattern;
    const char *base = *word == '~' ? getenv("HOME") : *word == '/' ? "" : directory;
    if (*word == '~' && (word[1] != '/' || !base || *base != '/'))
        return false;
    if (asprintf(&pattern, "%s/%s", base, word + (*word == '~' ? 2 : *word == '/')) < 0)
        return false;
    glob_t matches = {0};
    bool is_done = true;
    if (!glob(pattern, 0, NULL, &matches))
        for (size_t at = 0; is_done && at < matches.gl_pathc; at++)
            is_done = visit(files, matches.gl_pathv[at], directory);
    return is_done;
}

/* Visit the files that the arguments of an Include name. Escapes, tokens and variables are left to Python. */
static bool visit_arguments(struct root_files *files, const char *at, const char *directory)
{
    at += strspn(at, BLANKS);
    at += *at == '=';
    while (at += strspn(at, BLANKS), *at && *at != '\n' && *at != '#') {
        bool is_quoted = *at == '"';
        at += is_quoted;
        size_t size = strcspn(at, is_quoted ? "\"\n" : "\"\n" BLANKS);
        char *word = strndup(at, size);
        at += size;
        if (!word || strpbrk(word, "\\'%$") || is_quoted != (*at == '"'))
            return false;
        at += is_quoted;
        if (!strchr("\n" BLANKS, *at) || !visit_matches(files, word, directory))
            return false;
    }
    return true;
}

/* Record a file. `text` becomes its text, or stays unchanged if it is unreadable or already recorded. */
static bool check(struct root_files *files, const char *path, mode_t refused_bits, const char **text)
{
    for (size_t at = 0; at < files->count; at++)
        if (!strcmp(files->all[at].path, path))
            return true;
    struct stat status;
    const char *found = read_regular(path, &status);
    if (!found)
        return true;
    if (files->count == COUNT(files->all))
        return false;
    bool needs_copy = !status.st_uid && !(status.st_mode & refused_bits);
    files->all[files->count++] = (struct root_file){path, {found, (size_t)status.st_size}, needs_copy};
    *text = found;
    return true;
}

/* Visit the files that an ssh_config(5) text includes. `directory` is the base of relative paths. */
static bool visit_included(struct root_files *files, const char *text, const char *directory)
{
    for (const char *line = text; line && *(line += strspn(line, "\n" BLANKS)); line += strcspn(line, "\n")) {
        if (strncasecmp(line, KEYWORD, strlen(KEYWORD)))
            continue;
        const char *rest = line + strlen(KEYWORD);
        if (strspn(rest, " \t=") && !visit_arguments(files, rest, directory))
            return false;
    }
    return true;
}

static bool visit(struct root_files *files, const char *path, const char *directory)
{
    const char *text = NULL;
    return check(files, path, SSH_REFUSES, &text) && visit_included(files, text, directory);
}

/* This must precede the user namespace, in which root cannot be distinguished from other users. */
bool read_root_files(struct root_files *files)
{
    const char *home = getenv("HOME"), *key;
    char *directory, *path;
    struct stat status;
    if (!check(files, "/etc/ssl/private/ssl-cert-snakeoil.key", POSTGRESQL_REFUSES, &key))
        return false;
    if (home && *home == '/' &&
        (asprintf(&directory, "%s/.ssh", home) < 0 || asprintf(&path, "%s/config", directory) < 0 ||
         !visit(files, path, directory)))
        return false;
    return visit_included(files, read_regular("/etc/ssh/ssh_config", &status), "/etc/ssh") &&
           visit_included(files, read_regular("/usr/etc/ssh/ssh_config", &status), "/etc/ssh");
}
