/* Remembers the inherited dispositions of the signals that Python ignores at its start, and so cannot tell. */
#include "launcher.h"
#include <signal.h>

static const int signals[] = {SIGPIPE, SIGXFSZ};
static bool was_ignored[COUNT(signals)];

/* Ignore the signals as Python does, so that a failed write is an error. */
void ignore_write_signals(void)
{
    for (size_t at = 0; at < COUNT(signals); at++)
        was_ignored[at] = signal(signals[at], SIG_IGN) == SIG_IGN;
}

void restore_write_signals(void)
{
    for (size_t at = 0; at < COUNT(signals); at++)
        signal(signals[at], was_ignored[at] ? SIG_IGN : SIG_DFL);
}

/* Return Python's option that lists those which were ignored (launch/execution.py), or NULL if none was. Unlike a
 * variable, an option reaches no other process. */
char *ignored_signals_option(void)
{
    static char option[64];
    int size = 0;
    for (size_t at = 0; at < COUNT(signals); at++)
        if (was_ignored[at])
            size += sprintf(option + size, "%s%d", size ? "," : "-Xappswitch_ignored=", signals[at]);
    return size ? option : NULL;
}
