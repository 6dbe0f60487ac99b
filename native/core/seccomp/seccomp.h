/* The layer of one trapped call: it receives the call, accesses the caller, and answers or parks the call. */
#pragma once

#include "../worker/worker.h"

#include <linux/seccomp.h>

struct call {
    Object program;
    int listener;
    struct seccomp_notif raw;
};
#define ARGUMENT(call, index) ((call)->raw.data.args[index])
#define INT_ARGUMENT(call, index) ((int)ARGUMENT(call, index))
static inline Object caller_thread(const struct call *call) { return integer(call->raw.pid); }

/* records.c: records calls for the next worker. */
struct call_record {
    struct seccomp_notif raw;
    uint64_t is_woken;
};
struct call_record *first_record(const struct call *);
void record_waiting(const struct call *);
void record_woken(const struct call *);

/* notify.c: receives and answers trapped calls. Each function returns false, or an errno, on failure. */
bool call_receive(struct call *);
bool call_is_pending(const struct call *);
bool call_send(const struct call *, int value, int error);
bool call_send_continue(const struct call *);
int call_install(const struct call *, int ours, bool cloexec);
int call_replace(const struct call *, int ours, int number, bool cloexec);
int call_hand_over(const struct call *, int ours, bool cloexec);
static inline bool is_cancelled(int error) { return error == ENOENT || error == ESRCH || error == EINPROGRESS; }

/* caller.c: accesses the calling thread's memory and descriptors. */
Object call_object(const struct call *);
struct call call_from(Object program, Object object);
Object caller_process(const struct call *);
int caller_copy(const struct call *, int number);
int caller_copy_socket(const struct call *, Object *cookie);
int caller_copy_socket_if_open(const struct call *, Object *cookie);
bool is_epoll(int directory, const char *name);
int caller_copy_epoll(const struct call *, int number);
size_t caller_describe(const struct call *, int number, char *text, size_t capacity);
bool has_one_thread(Object program, Object process);
bool caller_read(const struct call *, uint64_t address, void *to, size_t size);
int caller_write_value(const struct call *, const void *value, size_t size);
int caller_write_name(const struct call *, int family, struct name, uint32_t scope);

/* answers.c: sends answers after the current event. */
void call_answer(const struct call *, int error);
void call_continue(const struct call *);
int call_answer_with_socket(const struct call *, Object listener, int ours, Object cookie, bool cloexec);
void call_interrupted(const struct call *, int error);
void answers_send(void);

/* waiting_calls.c */
bool can_park(const struct call *);
Object call_park(const struct call *, Object clean_ups);
void call_unpark(Object waiter);
bool is_untimed(int listener);
void waiter_park(const struct call *, Object listener, int fd);
Object waiter_first(Object listener);
void waiter_leave(Object listener, Object waiter);
void waiter_answered(Object waiter);
void listener_arm(Object listener);
void listener_release(Object listener);
