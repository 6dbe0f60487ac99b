/* The extension appswitch.trap._core; trap/_core.pyi describes its functions. */
#include "datagrams/datagrams.h"
#include "loop.h"

_Static_assert(sizeof(long) == sizeof(uint64_t), "the core is for 64-bit machines");

static Object attach(Object arguments)
{
    worker_attach(item(arguments, 0), item(arguments, 1));
    flows_attach();
    return Py_None;
}

static Object run(Object arguments)
{
    serve(item(arguments, 0), item(arguments, 1), item(arguments, 2));
    return Py_None;
}

static Object answer(Object arguments)
{
    struct call call = call_from(item(arguments, 0), item(arguments, 1));
    bool is_answered = answer_call(&call);
    answers_send();
    return boolean(is_answered);
}

static void take_arrival(void *arguments) { accept_arrival(item(arguments, 0), item(arguments, 2)); }

static Object arrive(Object arguments)
{
    guarded(take_arrival, arguments);
    answers_send();
    return Py_None;
}

static Object send_datagrams(Object arguments)
{
    return integer(datagrams_send(item(arguments, 0), item(arguments, 1), as_int(item(arguments, 2))));
}

static Object receive_datagrams(Object arguments) { return unsigned_integer(datagrams_receive(item(arguments, 0))); }

static Object poll_relay(Object arguments)
{
    return datagrams_poll(item(arguments, 0), (int)as_int(item(arguments, 1)), item(arguments, 2));
}

struct entry {
    Object (*function)(Object);
    Object arguments, result;
};

static void enter(void *argument)
{
    struct entry *entry = argument;
    bool needs_worker = entry->function == run || entry->function == answer || entry->function == arrive;
    if (needs_worker && !core.worker)
        keep(PyErr_Format(PyExc_RuntimeError, "the core is attached to no worker"));
    entry->result = new_reference(entry->function(entry->arguments));
}

#define FUNCTIONS(X) \
    X(attach) X(run) X(answer) X(arrive) X(send_datagrams) X(receive_datagrams) X(poll_relay) X(verify_relay)
#define WITH_SCOPE(name) \
    static Object name##_with_scope(Object Py_UNUSED(module), Object arguments) \
    { \
        struct entry entry = {name, arguments, NULL}; \
        in_scope(enter, &entry); \
        return entry.result; \
    }
#define AS_METHOD(name) {#name, name##_with_scope, METH_VARARGS, NULL},

#define CLASS_TEXT(name) "\n" #name
#define CREATED_TEXT(name) "\n" #name " *"
#define NAME_TEXT(name) " " #name
#define POSITION_TEXT(class, field, index) " " #field "=" #index
#define AS_ENTRY(name) {&NAME_##name, #name},

/* Raises ImportError unless Python's classes match names.h. */
static void verify_layout(void *Py_UNUSED(argument))
{
    const char *layout = LAYOUT(CLASS_TEXT, CREATED_TEXT, NAME_TEXT, POSITION_TEXT);
    Object support = keep(PyImport_ImportModule("appswitch.trap.core_support"));
    keep(PyObject_CallMethod(support, "verify", "sO", layout, support));
}

/* This is not done at import, because it loads the whole worker. */
static Object verify(Object Py_UNUSED(module), Object Py_UNUSED(arguments))
{
    return in_scope(verify_layout, NULL) ? new_reference(Py_None) : NULL;
}

static Object verify_relay(Object arguments)
{
    const char *layout = RELAY_LAYOUT(CLASS_TEXT, NAME_TEXT, POSITION_TEXT);
    Object support = keep(PyImport_ImportModule("appswitch.trap.core_support"));
    return keep(PyObject_CallMethod(support, "verify", "sO", layout, item(arguments, 0)));
}

FUNCTIONS(WITH_SCOPE)
static PyMethodDef methods[] = {FUNCTIONS(AS_METHOD){"verify", verify, METH_NOARGS, NULL}, {0}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_core", .m_size = -1, .m_methods = methods};

PyMODINIT_FUNC PyInit__core(void)
{
    static const struct {
        Object *object;
        const char *text;
    } names[] = {NAMES(AS_ENTRY)};
    for (size_t at = 0; at < sizeof names / sizeof *names; at++)
        if (!(*names[at].object = PyUnicode_InternFromString(names[at].text)))
            return NULL;
    Object module = PyModule_Create(&definition);
    if (module && PyModule_AddIntConstant(module, "SOURCES", SOURCES) < 0)
        Py_CLEAR(module);
    return module;
}
