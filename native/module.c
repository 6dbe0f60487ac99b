/* The extension appswitch.trap._core; trap/_core.pyi describes its functions. */
#include "core.h"

_Static_assert(sizeof(long) == sizeof(uint64_t), "the core is for 64-bit machines");

struct core core;

/* Return a file that the worker keeps mapped for its lifetime, as an array of 64-bit words. */
uint64_t *words_of(Object view)
{
    Py_buffer buffer;
    no_exception(PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE));
    uint64_t *words = buffer.buf;
    PyBuffer_Release(&buffer);
    return words;
}

static Object attach(Object arguments)
{
    /* The worker lives as long as the process, and keeps its components alive, so it is never released. */
    if (core.worker)
        keep(PyErr_Format(PyExc_RuntimeError, "the core is attached already"));
    Object worker = core.worker = new_reference(item(arguments, 0));
    core.support = new_reference(item(arguments, 1));
    core.events = GET(worker, events);
    core.ends = GET(worker, ends);
    core.ends_by_cookie = GET(core.ends, _by_cookie);
    core.listeners = GET(worker, listeners);
    core.listeners_by_cookie = GET(core.listeners, _by_cookie);
    core.accepting = GET(core.listeners, accepting);
    core.pending = GET(worker, pending);
    core.pending_slots = words_of(GET(core.pending, _slots));
    core.hosts = GET(worker, hosts);
    core.handshakes = GET(worker, handshakes);
    core.handshakes_epoll = (int)GET_INT(core.handshakes, fd);
    core.epoll = (int)as_int(C_METHOD(GET(core.events, _epoll), fileno));
    uint64_t *counters = words_of(GET(GET(worker, counters), _values));
    for (int which = 0; which < COUNTER_COUNT; which++)
        core.counters[which] = counters + as_int(item(SUPPORT(COUNTERS), which));
    copy_bytes(&core.min_timeout, sizeof core.min_timeout, SUPPORT(MIN_TIMEOUT));
    Object buffers = GET(worker, buffers);
    core.buffer_option = (int)GET_INT(buffers, option);
    core.buffer_size = (int)GET_INT(core.support, SEND_BUFFER);
    core.pass_rights = IS(buffers, pass_rights);
    core.buffers_suffice = IS(buffers, enough);
    core.placeholder_fd = (int)GET_INT(core.events, _placeholder);
    flows_attach();
    core.pid = getpid();
    core.uid = geteuid();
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

struct entry {
    Object (*function)(Object);
    Object arguments, result;
};

static void enter(void *argument)
{
    struct entry *entry = argument;
    if (!core.worker && entry->function != attach)
        keep(PyErr_Format(PyExc_RuntimeError, "the core is attached to no worker"));
    entry->result = new_reference(entry->function(entry->arguments));
}

#define FUNCTIONS(X) X(attach) X(run) X(answer) X(arrive)
#define WITH_SCOPE(name) \
    static Object name##_with_scope(Object Py_UNUSED(module), Object arguments) \
    { \
        struct entry entry = {name, arguments, NULL}; \
        in_scope(enter, &entry); \
        return entry.result; \
    }
#define AS_METHOD(name) {#name, name##_with_scope, METH_VARARGS, NULL},

FUNCTIONS(WITH_SCOPE)
static PyMethodDef methods[] = {FUNCTIONS(AS_METHOD){0}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_core", .m_size = -1, .m_methods = methods};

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

PyMODINIT_FUNC PyInit__core(void)
{
    static const struct {
        Object *object;
        const char *text;
    } names[] = {NAMES(AS_ENTRY)};
    for (size_t at = 0; at < sizeof names / sizeof *names; at++)
        if (!(*names[at].object = PyUnicode_InternFromString(names[at].text)))
            return NULL;
    if (!in_scope(verify_layout, NULL))
        return NULL;
    Object module = PyModule_Create(&definition);
    if (module && PyModule_AddIntConstant(module, "SOURCES", SOURCES) < 0)
        Py_CLEAR(module);
    return module;
}
