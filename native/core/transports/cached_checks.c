/* Remembers the results of checks that a busy program would otherwise repeat for each connection. A lost entry only
 * means that the check is made again.
 */
#include "transports.h"

enum { ENTRIES = 256 };
/* Seconds for which a listener's timeout is assumed unchanged, and an acceptor's queue is assumed not to be full. */
static const double TIMEOUT_LIFETIME = 0.05, DRAIN_LIFETIME = 0.002;

static bool is_enabled(void) { return is_true(FINAL(UPKEEP(core.support, caches_checks))); }

/* Return whether another worker's listener has set SO_RCVBUF (trap/listeners/listener_options.py). When it does that,
 * the table's version changes.
 */
bool has_published_window(uint64_t cookie, long table_version)
{
    static struct {
        uint64_t cookie;
        long table_version;
    } without[ENTRIES];
    __auto_type known = &without[cookie % ENTRIES];
    if (known->cookie == cookie && known->table_version == table_version && is_enabled())
        return false;
    char path[48], first;
    snprintf(path, sizeof path, "state/window-%llu", (unsigned long long)cookie);
    if (readlink(path, &first, 1) > 0)
        return true;
    known->cookie = cookie;
    known->table_version = table_version;
    return false;
}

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
