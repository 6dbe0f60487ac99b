/* Implements scopes, which release objects and descriptors and carry Python's exceptions through C (see scope.h). */
#include "scope.h"

#include <setjmp.h>
#include <unistd.h>

/* No call needs half of these limits. A loop of unknown length must use a scope for each iteration. */
enum { MAX_OBJECTS = 1024, MAX_DESCRIPTORS = 32 };

static Object objects[MAX_OBJECTS];
static int descriptors[MAX_DESCRIPTORS];
static int object_count, descriptor_count;
static jmp_buf *exit_point;
uint64_t python_entries;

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

void scoped(void (*body)(void *), void *argument)
{
    if (!in_scope(body, argument))
        leave_scope();
}

void raise_overflow(const char *what)
{
    PyErr_Format(PyExc_OverflowError, "too many %s for the core", what);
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

Object keep(Object object)
{
    if (!object)
        leave_scope();
    if (object_count == MAX_OBJECTS) {
        Py_DECREF(object);
        raise_overflow("objects");
    }
    return objects[object_count++] = object;
}

int own(long result)
{
    int fd = checked(result);
    if (descriptor_count == MAX_DESCRIPTORS) {
        close(fd);
        raise_overflow("descriptors");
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

Object take_exception(void)
{
    Object type, error, traceback;
    PyErr_Fetch(&type, &error, &traceback);
    PyErr_NormalizeException(&type, &error, &traceback);
    if (traceback)
        PyException_SetTraceback(error, keep(traceback));
    Py_XDECREF(type);
    return keep(error);
}
