/* Writes the records of a program's calls, which belong to trap/generators/call_records.py. */
#include "seccomp.h"

static Object records_of(const struct call *call) { return GET(GET(call->program, generator), records); }

static struct call_record *record_at(Object records, long position)
{
    return (struct call_record *)(words_of(GET(records, words)) + position);
}

/* Return the record into which the kernel writes each call. */
struct call_record *first_record(const struct call *call) { return record_at(records_of(call), 0); }

/* Copy a call that is going to wait to the record of its thread. */
void record_waiting(const struct call *call)
{
    Object records = records_of(call), position = lookup(GET(records, positions), caller_thread(call));
    if (!position)
        position = UPKEEP(records, position_of, caller_thread(call));
    struct call_record *own = record_at(records, as_int(position)), *first = record_at(records, 0);
    if (first->raw.id == call->raw.id)
        *own = *first;
    else if (own->raw.id != call->raw.id)
        *own = (struct call_record){call->raw, true};
}

/* Record that the thread is woken to install a descriptor. */
void record_woken(const struct call *call)
{
    Object records = records_of(call), position = lookup(GET(records, positions), caller_thread(call));
    struct call_record *first = record_at(records, 0), *own = position ? record_at(records, as_int(position)) : first;
    first->is_woken |= first->raw.id == call->raw.id;
    own->is_woken |= own->raw.id == call->raw.id;
}
