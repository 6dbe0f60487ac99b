/* Python's objects (objects.c) and exceptions (scope.c) for C code.
 *
 * A scope owns all objects and descriptors that are made in it, and lets them go at its end. An exception leaves the
 * scope at once, so no function here returns an error.
 */
#pragma once

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "names.h"

/* Inline, which the stable ABI's own are not. */
static inline PyObject *new_reference(PyObject *object)
{
    Py_XINCREF(object);
    return object;
}

typedef PyObject *Object;

#define DECLARE_NAME(name) extern Object NAME_##name;
NAMES(DECLARE_NAME)

/* Run `body` in a scope of its own. False: an exception is set. */
bool in_scope(void (*body)(void *), void *argument);
_Noreturn void leave_scope(void);
_Noreturn void too_much(const char *what);
/* The result of a system call; raises OSError when it is negative. */
int checked(long result);

/* A new reference, or a new descriptor, for the scope. NULL and -1 raise. */
Object keep(Object made);
int own(long fd);
int disown(int fd);
void close_now(int fd);

/* Each place in the code remembers where the class that it saw last has the attribute, if that is in a slot. */
struct slot {
    PyTypeObject *type;
    Py_ssize_t offset;
};
Object get_attribute(Object object, Object name, struct slot *);
void set_attribute(Object object, Object name, Object value, struct slot *);
#define GET(object, name) \
    get_attribute(object, NAME_##name, ({ \
                      static struct slot slot; \
                      &slot; \
                  }))
#define SET(object, name, value) \
    set_attribute(object, NAME_##name, value, ({ \
                      static struct slot slot; \
                      &slot; \
                  }))
/* An object that is looked up once in a process: all attributes on the way to it are Final in Python. */
#define FINAL(way) \
    ({ \
        static Object found; \
        found ? found : (found = new_reference(way)); \
    })
#define GET_INT(object, name) as_int(GET(object, name))
#define IS(object, name) is_true(GET(object, name))
/* For callables that are written in C. */
#define C_CALL(function, ...) keep(PyObject_CallFunctionObjArgs(function, __VA_ARGS__ __VA_OPT__(, ) NULL))
#define C_METHOD(object, name, ...) \
    keep(PyObject_CallMethodObjArgs(object, NAME_##name, __VA_ARGS__ __VA_OPT__(, ) NULL))
/* For Python code. The worker's counters tell which calls and events have needed any. */
extern uint64_t python_entries;
static inline void note_python_entry(void) { python_entries++; }
#define CALL(...) (note_python_entry(), C_CALL(__VA_ARGS__))
#define METHOD(...) (note_python_entry(), C_METHOD(__VA_ARGS__))
/* For Python code that runs at a fixed rate however many calls there are, and is not counted. */
#define UPKEEP C_METHOD
#define TUPLE(...) \
    ({ \
        Object items[] = {__VA_ARGS__}; \
        tuple_of(items, sizeof items / sizeof *items); \
    })

Py_ssize_t no_exception(Py_ssize_t result);
Object integer(long value);
Object unsigned_integer(uint64_t value);
Object boolean(bool value);
Object bytes_of(const void *data, size_t size);
Object tuple_of(const Object *items, size_t count);
Object named_tuple(Object type, const Object *items, size_t count);
/* An instance of a class with slots, none of them set. */
Object instance_of(Object type);

long as_int(Object value);
uint64_t as_unsigned(Object value);
double as_float(Object value);
bool is_true(Object value);
const char *as_bytes(Object value, size_t *size);
/* Copy bytes of at most `room`; returns how many. */
size_t copy_bytes(void *to, size_t room, Object value);

Py_ssize_t length(Object container);
/* Of a list or a tuple. */
Object item(Object sequence, Py_ssize_t index);
Object pop_last(Object list);
/* Of a dictionary or a set. */
bool contains(Object container, Object key);
/* NULL when the dictionary has no such key. */
Object lookup(Object dictionary, Object key);
void store(Object dictionary, Object key, Object value);
void delete (Object dictionary, Object key);
/* If it is there; also from an OrderedDict. */
void discard(Object dictionary, Object key);
