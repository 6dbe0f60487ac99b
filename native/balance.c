/* The order in which a connect() tries several instances. trap/program_balancer.py decides it; where it depends on the
 * turn alone, Python's earlier answers are used again.
 */
#include "core.h"

static Object balancer(void) { return FINAL(GET(core.worker, balancer)); }

static long turn_of(Object rotation)
{
    Object turn = lookup(FINAL(GET(balancer(), turns)), item(rotation, Rotation_service));
    return turn ? as_int(turn) : 0;
}

/* Sets the attempt's rows, and its rotation if they came from one. */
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

/* From here on the call is not declined: Python would give it to the next instance. */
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
