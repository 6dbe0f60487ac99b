#include "scope.h"

#include <setjmp.h>
#include <unistd.h>

/* No call needs half as many. A loop of unknown length gives each turn a scope. */
enum { MOST_OBJECTS = 1024, MOST_DESCRIPTORS = 32 };

Object names[NAME_COUNT];
static Object objects[MOST_OBJECTS];
static int descriptors[MOST_DESCRIPTORS];
static int object_count, descriptor_count;
static jmp_buf *exit_point;

bool in_scope(void (*body)(void *), void *argument)
{
    jmp_buf here, *const outer = exit_point;
    const int objects_before = object_count, descriptors_before = descriptor_count;
    volatile bool finished = false;
    exit_point = &here;
    if (!_setjmp(here)) {
        body(argument);
        finished = true;
    }
    exit_point = outer;
    while (descriptor_count > descriptors_before)
        if (descriptors[--descriptor_count] >= 0)
            close(descriptors[descriptor_count]);
    while (object_count > objects_before) {
        Object last = objects[--object_count];
        Py_DECREF(last);
    }
    return finished;
}

void leave_scope(void) { _longjmp(*exit_point, 1); }

static _Noreturn void too_much(const char *what)
{
    PyErr_Format(PyExc_OverflowError, "the core has no room for so many %s", what);
    leave_scope();
}

int checked(long result)
{
    if (result < 0) {
        PyErr_SetFromErrno(PyExc_OSError);
        leave_scope();
    }
    return (int)result;
}

Py_ssize_t no_exception(Py_ssize_t result)
{
    if (result == -1 && PyErr_Occurred())
        leave_scope();
    return result;
}

Object keep(Object made)
{
    if (!made)
        leave_scope();
    if (object_count == MOST_OBJECTS) {
        Py_DECREF(made);
        too_much("objects");
    }
    return objects[object_count++] = made;
}

int own(long result)
{
    int fd = checked(result);
    if (descriptor_count == MOST_DESCRIPTORS) {
        close(fd);
        too_much("descriptors");
    }
    return descriptors[descriptor_count++] = fd;
}

int disown(int fd)
{
    for (int at = 0; at < descriptor_count; at++)
        if (descriptors[at] == fd)
            descriptors[at] = -1;
    return fd;
}

void close_now(int fd) { close(disown(fd)); }

Object integer(long value) { return keep(PyLong_FromLong(value)); }
Object unsigned_integer(uint64_t value) { return keep(PyLong_FromUnsignedLong(value)); }
Object boolean(bool value) { return value ? Py_True : Py_False; }
Object bytes_of(const void *data, size_t size) { return keep(PyBytes_FromStringAndSize(data, (Py_ssize_t)size)); }
Object instance_of(Object type) { return keep(PyType_GenericAlloc((PyTypeObject *)type, 0)); }

Object tuple_of(const Object *items, size_t count)
{
    Object tuple = keep(PyTuple_New((Py_ssize_t)count));
    for (size_t at = 0; at < count; at++)
        PyTuple_SetItem(tuple, (Py_ssize_t)at, Py_NewRef(items[at]));
    return tuple;
}

Object named_tuple(Object type, Object items)
{
    newfunc make = PyType_GetSlot(&PyTuple_Type, Py_tp_new);
    return keep(make((PyTypeObject *)type, TUPLE(items), NULL));
}

long as_int(Object value) { return no_exception(PyLong_AsLong(value)); }
uint64_t as_unsigned(Object value) { return (uint64_t)no_exception((Py_ssize_t)PyLong_AsUnsignedLong(value)); }
bool is_true(Object value) { return value == Py_True || (value != Py_False && no_exception(PyObject_IsTrue(value))); }

double as_float(Object value)
{
    double found = PyFloat_AsDouble(value);
    no_exception(found < 0 ? -1 : 0);
    return found;
}

const char *as_bytes(Object value, size_t *size)
{
    char *data;
    Py_ssize_t count;
    no_exception(PyBytes_AsStringAndSize(value, &data, &count));
    *size = (size_t)count;
    return data;
}

size_t copy_bytes(void *to, size_t room, Object value)
{
    size_t size;
    const char *data = as_bytes(value, &size);
    if (size > room)
        too_much("bytes");
    memcpy(to, data, size);
    return size;
}

Py_ssize_t length(Object container) { return no_exception(PyObject_Size(container)); }
Object item(Object sequence, Py_ssize_t index) { return keep(PySequence_GetItem(sequence, index)); }
bool contains(Object container, Object key) { return no_exception(PySequence_Contains(container, key)); }
void store(Object dictionary, Object key, Object value) { no_exception(PyObject_SetItem(dictionary, key, value)); }

Object pop_last(Object list)
{
    Object last = item(list, -1);
    no_exception(PySequence_DelItem(list, -1));
    return last;
}

Object lookup(Object dictionary, Object key)
{
    Object found = PyDict_GetItemWithError(dictionary, key);
    return found || PyErr_Occurred() ? keep(Py_XNewRef(found)) : NULL;
}

void discard(Object dictionary, Object key)
{
    if (contains(dictionary, key))
        no_exception(PyObject_DelItem(dictionary, key));
}
