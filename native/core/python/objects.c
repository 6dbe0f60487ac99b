/* Accesses Python's objects with as few calls into the interpreter as the stable ABI allows. Each call is an indirect
 * jump, which processors with Spectre mitigations cannot predict after a context switch.
 */
#include "scope.h"

#include <structmember.h>

#define DEFINE_NAME(name) Object NAME_##name;
NAMES(DEFINE_NAME)

static __attribute__((cold)) void find_slot(PyTypeObject *type, Object name, struct slot *slot)
{
    *slot = (struct slot){(PyTypeObject *)new_reference((Object)type), 0};
    for (PyMemberDef *member = PyType_GetSlot(type, Py_tp_members); member && member->name; member++)
        if (member->type == T_OBJECT_EX && !PyUnicode_CompareWithASCIIString(name, member->name))
            slot->offset = member->offset;
}

/* Return the address of the attribute's slot, or NULL if it is not stored in one. */
static Object *slot_address(Object object, Object name, struct slot *slot)
{
    if (Py_TYPE(object) != slot->type)
        find_slot(Py_TYPE(object), name, slot);
    return slot->offset ? (Object *)((char *)object + slot->offset) : NULL;
}

Object get_attribute(Object object, Object name, struct slot *slot)
{
    Object *entry = slot_address(object, name, slot);
    return keep(entry && *entry ? new_reference(*entry) : PyObject_GetAttr(object, name));
}

void set_attribute(Object object, Object name, Object value, struct slot *slot)
{
    Object *entry = slot_address(object, name, slot);
    if (!entry) {
        no_exception(PyObject_SetAttr(object, name, value));
        return;
    }
    Object before = *entry;
    *entry = new_reference(value);
    Py_XDECREF(before);
}

/* The same integers recur in every call, so the conversions in both directions are cached. */
enum { NUMBER_BITS = 8 };
static struct number {
    uint64_t value;
    Object object;
} by_value[1 << NUMBER_BITS], by_object[1 << NUMBER_BITS];

static size_t hash(uint64_t word) { return word * 0x9E3779B97F4A7C15 >> (64 - NUMBER_BITS); }

static void remember(struct number *entry, uint64_t value, Object object)
{
    Py_XDECREF(entry->object);
    *entry = (struct number){value, new_reference(object)};
}

Object unsigned_integer(uint64_t value)
{
    struct number *known = &by_value[hash(value)];
    if (!known->object || known->value != value)
        remember(known, value, keep(PyLong_FromUnsignedLong(value)));
    return keep(new_reference(known->object));
}

uint64_t as_unsigned(Object value)
{
    struct number *known = &by_object[hash((uintptr_t)value)];
    if (known->object != value)
        remember(known, (uint64_t)no_exception((Py_ssize_t)PyLong_AsUnsignedLongMask(value)), value);
    return known->value;
}

Object integer(long value) { return value < 0 ? keep(PyLong_FromLong(value)) : unsigned_integer((uint64_t)value); }
long as_int(Object value) { return (long)as_unsigned(value); }
Object boolean(bool value) { return value ? Py_True : Py_False; }
Object bytes_of(const void *data, size_t size) { return keep(PyBytes_FromStringAndSize(data, (Py_ssize_t)size)); }
Object instance_of(Object type) { return keep(PyType_GenericAlloc((PyTypeObject *)type, 0)); }

Object tuple_of(const Object *items, size_t count)
{
    Object tuple = keep(PyTuple_New((Py_ssize_t)count));
    for (size_t at = 0; at < count; at++)
        PyTuple_SetItem(tuple, (Py_ssize_t)at, new_reference(items[at]));
    return tuple;
}

Object named_tuple(Object type, const Object *items, size_t count)
{
    newfunc make = PyType_GetSlot(&PyTuple_Type, Py_tp_new);
    Object fields = tuple_of(items, count);
    return keep(make((PyTypeObject *)type, tuple_of(&fields, 1), NULL));
}

bool is_true(Object value)
{
    if (value == Py_True || value == Py_False)
        return value == Py_True;
    return PyDict_CheckExact(value) || PyTuple_CheckExact(value) ? length(value) : no_exception(PyObject_IsTrue(value));
}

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

size_t copy_bytes(void *to, size_t capacity, Object value)
{
    size_t size;
    const char *data = as_bytes(value, &size);
    if (size > capacity)
        raise_overflow("bytes");
    memcpy(to, data, size);
    return size;
}

Py_ssize_t length(Object container)
{
    if (PyList_CheckExact(container) || PyTuple_CheckExact(container))
        return Py_SIZE(container);
    return no_exception(PyDict_CheckExact(container) ? PyDict_Size(container) : PyObject_Size(container));
}

Object item(Object sequence, Py_ssize_t index)
{
    return keep(new_reference(PyList_CheckExact(sequence) ? PyList_GetItem(sequence, index)
                                                          : PyTuple_GetItem(sequence, index)));
}

Object pop_last(Object list)
{
    Py_ssize_t count = length(list);
    Object last = item(list, count - 1);
    no_exception(PyList_SetSlice(list, count - 1, count, NULL));
    return last;
}

bool contains(Object container, Object key)
{
    if (PyAnySet_CheckExact(container))
        return PySet_Size(container) && no_exception(PySet_Contains(container, key));
    return no_exception(PyDict_Size(container)) && no_exception(PyDict_Contains(container, key));
}

void store(Object dictionary, Object key, Object value) { no_exception(PyDict_SetItem(dictionary, key, value)); }
void delete(Object dictionary, Object key) { no_exception(PyDict_DelItem(dictionary, key)); }

Object lookup(Object dictionary, Object key)
{
    Object found = PyDict_GetItemWithError(dictionary, key);
    return found || PyErr_Occurred() ? keep(new_reference(found)) : NULL;
}

void discard(Object dictionary, Object key)
{
    if (contains(dictionary, key))
        no_exception(PyObject_DelItem(dictionary, key));
}

/* Return a file that the worker keeps mapped for its lifetime, as an array of 64-bit words. */
uint64_t *words_of(Object view)
{
    Py_buffer buffer;
    no_exception(PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE));
    uint64_t *words = buffer.buf;
    PyBuffer_Release(&buffer);
    return words;
}
