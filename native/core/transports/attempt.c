/* The steps that all transports share when they replace the caller's socket with another one. */
#include "transports.h"

#define FIELD(name) offsetof(struct carried, name), sizeof((struct carried){0}.name)

/* The options that are copied to the replacement. Setting them is not trapped, so each connect() reads them. */
static const struct {
    int name;
    size_t at;
    socklen_t size;
} CARRIED[] = {
    {SO_KEEPALIVE, FIELD(keep_alive)},
    {SO_LINGER, FIELD(linger)},
    {SO_RCVTIMEO, FIELD(receive_timeout)},
    {SO_SNDTIMEO, FIELD(send_timeout)},
};
enum { CARRIED_COUNT = sizeof CARRIED / sizeof *CARRIED };

/* Read the flags and options of the caller's socket. */
void attempt_describe(struct attempt *attempt)
{
    caller_describe(attempt->call, attempt->number, attempt->description, sizeof attempt->description);
    const char *line = strstr(attempt->description, "flags:");
    long flags = line ? strtol(line + strlen("flags:"), NULL, 8) : 0;
    attempt->nonblocking = flags & O_NONBLOCK;
    attempt->cloexec = flags & O_CLOEXEC;
    for (int n = 0; n < CARRIED_COUNT; n++) {
        char *value = (char *)&attempt->carried + CARRIED[n].at;
        checked(getsockopt(attempt->sock, SOL_SOCKET, CARRIED[n].name, value, &(socklen_t){CARRIED[n].size}));
    }
}

/* Apply those options to the replacement socket. */
void attempt_copy_carried(const struct attempt *attempt, int ours)
{
    static const struct carried unset;
    for (int n = 0; n < CARRIED_COUNT; n++) {
        const char *value = (const char *)&attempt->carried + CARRIED[n].at;
        if (memcmp(value, &unset, CARRIED[n].size))
            checked(setsockopt(ours, SOL_SOCKET, CARRIED[n].name, value, CARRIED[n].size));
    }
}

/* Apply those flags and options to the replacement socket. */
void attempt_copy_options(const struct attempt *attempt, int ours)
{
    attempt_copy_carried(attempt, ours);
    if (attempt->nonblocking)
        checked(fcntl(ours, F_SETFL, O_NONBLOCK));
}

/* Fill in the virtual addresses that the client and the server will see. */
void attempt_set_addresses(struct attempt *attempt, enum kind kind)
{
    Object source = GET(attempt->reach, source), source_ports = GET(core.worker, source_ports);
    Object ports = lookup(GET(source_ports, _by_address), source);
    struct connection_addresses *addresses = &attempt->addresses;
    addresses->kind = (uint8_t)kind;
    addresses->client = name_from(source, ports ? keep(PyIter_Next(ports)) : METHOD(source_ports, next, source));
    copy_bytes(addresses->server.address, sizeof addresses->server.address, GET(attempt->reach, destination));
}

/* Register the client's end. Its peer is the address that the program gave, even if that was translated. */
Object attempt_add_end(const struct attempt *attempt, Object cookie, Object options)
{
    struct connection_addresses shown = attempt->addresses;
    if (attempt->cluster_ip.port)
        shown.server = attempt->cluster_ip;
    return end_add(attempt->call->program, cookie, attempt->family, false, &shown, options);
}

/* Close our copy of the caller's old socket, and return whether it was the last one (see linux.process.epoll). */
bool attempt_close_last(struct attempt *attempt)
{
    if (reference_count(attempt->sock) == 1) {
        if (attempt->is_placeholder) /* one reset is cheaper than an orderly end */
            reset_at_close(attempt->sock, true);
        close_now(attempt->sock);
        attempt->sock = -1;
        return true;
    }
    Object last_reference = FINAL(GET(core.worker, last_reference));
    int epoll = (int)GET_INT(last_reference, fd);
    struct epoll_event event = {.events = EPOLLOUT | EPOLLHUP};
    checked(epoll_ctl(epoll, EPOLL_CTL_ADD, attempt->sock, &event));
    close_now(attempt->sock);
    attempt->sock = -1;
    if (!checked(epoll_wait(epoll, &event, 1, 0)))
        return true;
    METHOD(last_reference, _open_epoll);
    return false;
}

/* Install our TCP socket in the caller, and return its new end. attempt_retire_old() must follow. */
Object attempt_install(const struct attempt *attempt, int ours, Object cookie, Object options)
{
    Object end = attempt_add_end(attempt, cookie, options);
    epoll_change(attempt, EPOLL_CTL_ADD, ours);
    int error = call_replace(attempt->call, ours, attempt->number, attempt->cloexec);
    if (error) {
        METHOD(core.ends, forget, cookie);
        errno = error;
        checked(-1);
    }
    return end;
}

/* Remove the old socket from the caller's epolls and duplicates, and close it. Return true if it is certainly gone. */
bool attempt_retire_old(struct attempt *attempt, int ours)
{
    const struct call *call = attempt->call;
    epoll_correct(attempt, ours);
    epoll_change(attempt, EPOLL_CTL_DEL, attempt->sock);
    if (attempt->epolls_to_probe)
        epoll_probe_and_move(attempt, ours);
    if (attempt->touched)
        discard(GET(call->program, touched), attempt->cookie);
    if (attempt_close_last(attempt))
        return true;
    PYTHON(exchange_dups, call->program, call_object(call), keep(PyBytes_FromString(attempt->description)),
           integer(ours));
    return false;
}

/* Replace the caller's socket with our TCP socket, and return the new end. */
Object attempt_exchange(struct attempt *attempt, int ours)
{
    Object end = attempt_install(attempt, ours, cookie_of(ours), NULL);
    attempt_retire_old(attempt, ours);
    return end;
}
