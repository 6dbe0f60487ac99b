/* Orders the instances that a connect() tries. trap/decisions.py decides the order. Where it is fixed, or depends
 * only on the round-robin position, the core reuses Python's earlier results.
 */
#include "transports.h"

static Object balancer(void) { return FINAL(GET(core.worker, balancer)); }

static long turn_of(Object rotation)
{
    Object turn = lookup(FINAL(GET(balancer(), turns)), item(rotation, Rotation_service));
    return turn ? as_int(turn) : 0;
}

/* Return the endpoint of a ClusterIP that the socket tries first, as cluster_ip.first_index() picks it. There must be
 * one. */
struct name attempt_choose_endpoint(struct attempt *attempt, Object translate)
{
    Object endpoints = GET(GET(translate, service), endpoints);
    uint64_t mixed = as_unsigned(attempt->cookie);
    for (int round = 0; round < 3; round++)
        mixed = (mixed ^ mixed >> 32) * 0x9e3779b97f4a7c15;
    long first = (long)((mixed >> 32) % (uint64_t)length(endpoints));
    attempt->cluster_ip = attempt->addresses.server;
    attempt->translation = TUPLE(translate, integer(first));
    return name_from(item(item(endpoints, first), 0), item(item(endpoints, first), 1));
}

/* Return whether another instance or endpoint could take the connection if the first one fails. */
bool attempt_can_fail_over(const struct attempt *attempt)
{
    Object translation = attempt->translation;
    return length(attempt->rows) > 1 ||
           (translation != Py_None && length(GET(GET(item(translation, 0), service), endpoints)) > 1);
}

/* Set the attempt's rows, and its rotation if there is one. */
void attempt_order(struct attempt *attempt)
{
    Object program = attempt->call->program;
    attempt->rows = GET(attempt->reach, instances);
    if (length(attempt->rows) < 2)
        return;
    Object key = TUPLE(GET(program, number), unsigned_integer((uintptr_t)attempt->reach));
    Object rotation = attempt->rotation = lookup(FINAL(GET(balancer(), _rotations)), key);
    Object orders = rotation && !length(FINAL(GET(core.hosts, _silent))) ? item(rotation, Rotation_orders) : NULL;
    attempt->rows = orders && length(orders) ? item(orders, turn_of(rotation) % length(orders)) : Py_None;
    attempt->is_order_cached = attempt->rows != Py_None;
    if (!attempt->is_order_cached)
        attempt->rows = METHOD(balancer(), order, attempt->reach, program);
}

/* Advance the round-robin position. The call must not be declined after this, or Python would skip an instance. */
void attempt_count_turn(const struct attempt *attempt)
{
    Object rotation = attempt->rotation;
    if (length(attempt->rows) < 2)
        return;
    if (attempt->is_order_cached)
        store(FINAL(GET(balancer(), turns)), item(rotation, Rotation_service), integer(turn_of(rotation) + 1));
    else
        METHOD(balancer(), count, attempt->rows);
}
