/* Remembers the results of checks that a busy program would otherwise repeat for each connection. A lost entry only
 * means that the check is made again.
 */
#include "transports.h"

enum { ENTRIES = 256 };
/* Seconds for which a listener's timeout is assumed unchanged, and an acceptor's queue is assumed not to be full. */
static const double TIMEOUT_LIFETIME = 0.05, DRAIN_LIFETIME = 0.002;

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

/* Like is_untimed(), as of a moment ago. Use it only before accepting a connection that poll() has just reported. */
bool was_untimed(int sock, uint64_t cookie)
{
    static struct {
        uint64_t cookie;
        double until;
    } untimed[ENTRIES];
    __auto_type known = &untimed[cookie % ENTRIES];
    if (known->cookie == cookie && now() < known->until && is_enabled())
        return true;
    if (!is_untimed(sock))
        return false;
    known->cookie = cookie;
    known->until = now() + TIMEOUT_LIFETIME;
    return true;
}

/* Return whether to empty an acceptor's queue before connecting to it. Each connect discards the connections ahead of
 * its own anyway, so this only keeps the queue from being full.
 */
bool is_drain_due(int acceptor)
{
    static struct {
        int acceptor;
        double until;
    } drained[ENTRIES];
    __auto_type known = &drained[acceptor % ENTRIES];
    if (known->acceptor == acceptor && now() < known->until && is_enabled())
        return false;
    known->acceptor = acceptor;
    known->until = now() + DRAIN_LIFETIME;
    return true;
}
