/* Remembers the results of the checks that a listener's options would otherwise need for each connection. A lost entry
 * only means that the check is made again.
 */
#include "transports.h"

enum { ENTRIES = 256 };

/* Some checks of a busy listener are made only for its first connections in each period of so many seconds. */
enum { CHECKS_PER_PERIOD = 16 };
static const double BUSY_PERIOD = 0.05;

static bool is_enabled(void) { return is_true(FINAL(UPKEEP(core.support, caches_checks))); }

static bool has_link(const char *name, uint64_t cookie)
{
    char path[48], first;
    snprintf(path, sizeof path, "state/%s-%llu", name, (unsigned long long)cookie);
    return readlink(path, &first, 1) > 0;
}

/* Return which options another worker's listener has published (trap/listeners/listener_options.py). When it does
 * that, the table's version changes.
 */
struct published published_options(uint64_t cookie, long table_version)
{
    static struct {
        uint64_t cookie;
        long table_version;
        struct published options;
    } listeners[ENTRIES];
    __auto_type known = &listeners[cookie % ENTRIES];
    if (known->cookie != cookie || known->table_version != table_version || !is_enabled()) {
        known->cookie = cookie;
        known->table_version = table_version;
        known->options = (struct published){has_link("window", cookie), has_link("defer", cookie)};
    }
    return known->options;
}

struct pace {
    uint64_t cookie;
    double until;
    int uses;
};

/* Count a use of a listener, and return whether it is past the first few of the current period. */
static bool is_busy(struct pace *listeners, uint64_t cookie)
{
    struct pace *known = &listeners[cookie % ENTRIES];
    if (known->cookie != cookie || now() >= known->until)
        *known = (struct pace){cookie, now() + BUSY_PERIOD, 0};
    return ++known->uses > CHECKS_PER_PERIOD && is_enabled();
}

/* Return whether to read a listener's untrapped options for this accept(). */
bool are_options_due(uint64_t cookie)
{
    static struct pace listeners[ENTRIES];
    return !is_busy(listeners, cookie);
}

static struct pace deferring[ENTRIES];

/* Return whether Python has lately taken many connections for a listener with TCP_DEFER_ACCEPT, and declined none. */
bool keeps_deferring(uint64_t cookie) { return is_busy(deferring, cookie); }

void note_declined_deferral(uint64_t cookie) { deferring[cookie % ENTRIES].uses = 0; }
