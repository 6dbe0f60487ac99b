/* Python's objects and exceptions for C code. A scope owns all objects and descriptors that are made in it, and lets
 * them go at its end. An exception leaves the scope at once, so no function here returns an error.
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

typedef PyObject *Object;

#define AS_INDEX(name) NAME_##name,
enum { NAMES(AS_INDEX) NAME_COUNT };
extern Object names[NAME_COUNT];

/* Run `body` in a scope of its own. False: an exception is set. */
bool in_scope(void (*body)(void *), void *argument);
_Noreturn void leave_scope(void);
/* The result of a system call; raises OSError when it is negative. */
int checked(long result);

/* A new reference, or a new descriptor, for the scope. NULL and -1 raise. */
Object keep(Object made);
int own(long fd);
int disown(int fd);
void close_now(int fd);

#define GET(object, name) keep(PyObject_GetAttr(object, names[NAME_##name]))
#define SET(object, name, value) no_exception(PyObject_SetAttr(object, names[NAME_##name], value))
#define GET_INT(object, name) as_int(GET(object, name))
#define IS(object, name) is_true(GET(object, name))
#define CALL(function, ...) keep(PyObject_CallFunctionObjArgs(function, __VA_ARGS__ __VA_OPT__(,) NULL))
#define METHOD(object, name, ...) \
    keep(PyObject_CallMethodObjArgs(object, names[NAME_##name], __VA_ARGS__ __VA_OPT__(,) NULL))
#define TUPLE(...) tuple_of((Object[]){__VA_ARGS__}, sizeof((Object[]){__VA_ARGS__}) / sizeof(Object))

Py_ssize_t no_exception(Py_ssize_t result);
Object integer(long value);
Object unsigned_integer(uint64_t value);
Object boolean(bool value);
Object bytes_of(const void *data, size_t size);
Object tuple_of(const Object *items, size_t count);
Object named_tuple(Object type, Object items);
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
Object item(Object sequence, Py_ssize_t index);
Object pop_last(Object list);
bool contains(Object container, Object key);
/* NULL when the dictionary has no such key. */
Object lookup(Object dictionary, Object key);
void store(Object dictionary, Object key, Object value);
void discard(Object dictionary, Object key);
