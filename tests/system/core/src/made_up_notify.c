/* In place of native/core/seccomp/notify.c, for the fuzzer: asks appswitch.linux.syscalls.seccomp, where
 * tests/system/hostile/fuzz.py plays the kernel.
 */
#include "seccomp/seccomp.h"

/* What the function returns, or the negative errno that it raises. */
static long ask(const struct call *call, const char *function, Object rest)
{
    Object seccomp = FINAL(keep(PyImport_ImportModule("appswitch.linux.syscalls.seccomp")));
    Object arguments = keep(PySequence_Concat(TUPLE(integer(call->listener), unsigned_integer(call->raw.id)), rest));
    Object result = PyObject_CallObject(keep(PyObject_GetAttrString(seccomp, function)), arguments);
    if (result || !PyErr_ExceptionMatches(PyExc_OSError))
        return keep(result) == Py_None ? 0 : as_int(result);
    Object type, error, traceback;
    PyErr_Fetch(&type, &error, &traceback);
    Py_XDECREF(type);
    Py_XDECREF(traceback);
    return -as_int(keep(PyObject_GetAttrString(keep(error), "errno")));
}

bool call_receive(struct call *Py_UNUSED(call)) { return false; }
bool call_is_pending(const struct call *call) { return ask(call, "valid", tuple_of(NULL, 0)); }
bool call_send_continue(const struct call *call) { return ask(call, "proceed", tuple_of(NULL, 0)); }

bool call_send(const struct call *call, int value, int error)
{
    return ask(call, "answer", TUPLE(integer(value), integer(error)));
}

int call_install(const struct call *call, int ours, bool cloexec)
{
    return (int)ask(call, "add_fd", TUPLE(integer(ours), boolean(cloexec)));
}

int call_replace(const struct call *call, int ours, int number, bool cloexec)
{
    return (int)-ask(call, "replace_fd", TUPLE(integer(ours), integer(number), boolean(cloexec)));
}

int call_hand_over(const struct call *call, int ours, bool cloexec)
{
    return (int)-ask(call, "hand_over", TUPLE(integer(ours), boolean(cloexec)));
}
