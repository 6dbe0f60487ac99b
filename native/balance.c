/* Orders the instances that a connect() tries. trap/decisions.py decides the order. Where it depends only on the
 * round-robin position, the core reuses Python's earlier results.
 */
#include "core.h"

static Object balancer(void) { return FINAL(GET(core.worker, balancer)); }

static long turn_of(Object rotation)
{
    Object turn = lookup(FINAL(GET(balancer(), turns)), item(rotation, Rotation_service));
    return turn ? as_int(turn) : 0;
}

/* Set the attempt's rows, and its rotation if a cached one supplied them. */
void attempt_order(struct attempt *attempt)
{
    Object program = attempt->call->program;
    attempt->rows = GET(attempt->reach, instances);
    if (length(attempt->rows) < 2)
        return;
    Object key = TUPLE(GET(program, number), unsigned_integer((uintptr_t)attempt->reach));
    Object rotation = lookup(FINAL(GET(balancer(), _rotations)), key);
    Object orders = rotation && !length(FINAL(GET(core.hosts, _silent))) ? item(rotation, Rotation_orders) : NULL;
    attempt->rows = orders && length(orders) ? item(orders, turn_of(rotation) % length(orders)) : Py_None;
    if (attempt->rows == Py_None)
        attempt->rows = METHOD(balancer(), order, attempt->reach, program);
    else
        attempt->rotation = rotation;
}

/* Advance the round-robin position. The call must not be declined after this, or Python would skip an instance. */
void attempt_count_turn(const struct attempt *attempt)
{
    Object rotation = attempt->rotation;
    if (length(attempt->rows) < 2)
        return;
    if (rotation)
        store(FINAL(GET(balancer(), turns)), item(rotation, Rotation_service), integer(turn_of(rotation) + 1));
    else
        METHOD(balancer(), count, attempt->rows);
}
