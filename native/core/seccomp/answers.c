/* Queues answers until the current event's descriptors are closed, as trap/answering/answers.py does. */
#include "seccomp.h"

/* An event answers at most one batch of handshakes. */
enum { MAX_ANSWERS = 128 };

static struct answer {
    struct call call;
    int value, error;
    bool proceeds;
    /* If a socket is installed at `value`: its listener, or None for socket(), and its cookie. */
    Object listener;
    uint64_t cookie;
} queue[MAX_ANSWERS];
static int queued;

/* A record of trap/recovery/pending_installs.py. */
struct install {
    uint64_t call, cookie, thread, program;
};

static void enqueue(struct answer answer)
{
    if (queued == MAX_ANSWERS)
        raise_overflow("answers");
    new_reference(answer.call.program);
    new_reference(answer.listener);
    queue[queued++] = answer;
}

void call_answer(const struct call *call, int error) { enqueue((struct answer){.call = *call, .error = error}); }
void call_continue(const struct call *call) { enqueue((struct answer){.call = *call, .proceeds = true}); }

/* Report a call that was gone when it should get this result. ENOENT stands for none. */
void call_interrupted(const struct call *call, int error)
{
    METHOD(GET(call->program, interruptions), note, call_object(call), integer(error));
}

static void record_install(const struct call *call, uint64_t cookie)
{
    Object map = FINAL(GET(GET(core.worker, pending_installs), _map));
    struct install *records = (struct install *)words_of(map);
    size_t count = (size_t)length(map) / sizeof *records;
    uint64_t program = (uint64_t)GET_INT(call->program, number);
    records[call->raw.id % count] = (struct install){call->raw.id, cookie, call->raw.pid, program};
}

/* Answer a call with a copy of our socket, as trap/answering/new_descriptors.py does. Return an errno, or 0. */
int call_answer_with_socket(const struct call *call, Object listener, int ours, Object cookie, bool cloexec)
{
    if (now() < as_float(GET(GET(call->program, interruptions), expected_until)))
        return call_hand_over(call, ours, cloexec);
    record_install(call, as_unsigned(cookie));
    int number = call_install(call, ours, cloexec);
    if (number < 0)
        return -number;
    enqueue((struct answer){.call = *call, .value = number, .listener = listener, .cookie = as_unsigned(cookie)});
    return 0;
}

static void send_answer(void *argument)
{
    const struct answer *answer = argument;
    const struct call *call = &answer->call;
    if (answer->proceeds ? call_send_continue(call) : call_send(call, answer->value, answer->error))
        return;
    call_interrupted(call, answer->proceeds ? ENOENT : answer->error);
    if (answer->listener)
        PYTHON(take_back, core.worker, call->program, call_object(call), answer->listener, integer(answer->value),
               unsigned_integer(answer->cookie));
}

/* Send the core's answers, and then Python's. */
void answers_send(void)
{
    for (int at = 0; at < queued; at++) {
        guarded(send_answer, &queue[at]);
        Py_DECREF(queue[at].call.program);
        Py_XDECREF(queue[at].listener);
    }
    queued = 0;
    if (length(SUPPORT(queued_answers)))
        METHOD(core.events, send_answers);
}
