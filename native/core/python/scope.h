/* Access to Python's objects (objects.c) and exceptions (scope.c) from C.
 *
 * A scope owns all objects and descriptors that are created in it, and releases them when it ends. An exception leaves
 * the scope immediately by longjmp(), so no function here returns an error.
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

#include "../names.h"

/* Return a new reference. Unlike the stable ABI's Py_XNewRef(), this is inlined. */
static inline PyObject *new_reference(PyObject *object)
{
    Py_XINCREF(object);
    return object;
}

typedef PyObject *Object;

#define DECLARE_NAME(name) extern Object NAME_##name;
NAMES(DECLARE_NAME)

/* Run `body` in a new scope. Return false if it raised an exception, which is then set. */
bool in_scope(void (*body)(void *), void *argument);
/* Run `body` in a new scope, and pass its exception on. */
void scoped(void (*body)(void *), void *argument);
_Noreturn void leave_scope(void);
_Noreturn void raise_overflow(const char *what);
/* Clear the exception that is set, and return it. */
Object take_exception(void);
/* Return the result of a system call. Raises OSError if it is negative. */
int checked(long result);

/* Give a new reference or a new descriptor to the current scope. Raises if it is NULL or -1. */
Object keep(Object made);
int own(long fd);
int disown(int fd);
void close_now(int fd);

/* An inline cache: each call site remembers the last class that it saw, and the attribute's slot offset in it. */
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
/* Evaluate a lookup once per process. Every attribute on its path must be Final in Python. */
#define FINAL(lookup_chain) \
    ({ \
        static Object found; \
        found ? found : (found = new_reference(lookup_chain)); \
    })
#define GET_INT(object, name) as_int(GET(object, name))
#define IS(object, name) is_true(GET(object, name))
/* Call a function or method that is written in C. */
#define C_CALL(function, ...) keep(PyObject_CallFunctionObjArgs(function, __VA_ARGS__ __VA_OPT__(, ) NULL))
#define C_METHOD(object, name, ...) \
    keep(PyObject_CallMethodObjArgs(object, NAME_##name, __VA_ARGS__ __VA_OPT__(, ) NULL))
/* Call Python code. The worker's counters show how many calls and events needed any. */
extern uint64_t python_entries;
static inline void note_python_entry(void) { python_entries++; }
#define CALL(...) (note_python_entry(), C_CALL(__VA_ARGS__))
#define METHOD(...) (note_python_entry(), C_METHOD(__VA_ARGS__))
/* Call Python code that runs at a fixed rate regardless of load. It is not counted. */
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
/* Allocate an instance of a class with slots, and leave all slots unset. */
Object instance_of(Object type);

long as_int(Object value);
uint64_t as_unsigned(Object value);
double as_float(Object value);
bool is_true(Object value);
const char *as_bytes(Object value, size_t *size);
/* Copy a bytes object of at most `capacity` bytes, and return its size. */
size_t copy_bytes(void *to, size_t capacity, Object value);
uint64_t *words_of(Object view);

Py_ssize_t length(Object container);
/* Return an item of a list or a tuple. */
Object item(Object sequence, Py_ssize_t index);
Object pop_last(Object list);
/* Return whether a dictionary or a set contains the key. */
bool contains(Object container, Object key);
/* Return the key's value, or NULL if it is missing. */
Object lookup(Object dictionary, Object key);
void store(Object dictionary, Object key, Object value);
void delete (Object dictionary, Object key);
/* Delete the key if it is present. This also works for an OrderedDict. */
void discard(Object dictionary, Object key);

/* Compute a HeaderKey's MAC of a bytes object, and compare two MACs in constant time (mac.c). */
enum { MAC_SIZE = 16 };
void mac_compute(uint8_t mac[MAC_SIZE], Object key, Object data);
bool macs_equal(const uint8_t one[MAC_SIZE], const uint8_t other[MAC_SIZE]);
