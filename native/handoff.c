/* Carriers, which bring the server's end into a listener's queue. peer/handoff.py has the reasons. */
#include "core.h"

#include <sys/un.h>

union one_descriptor {
    struct cmsghdr head;
    char room[CMSG_SPACE(sizeof(int))];
};

Object note_object(const struct note *note)
{
    Object client = name_object(note->client), server = name_object(note->server);
    return PYTHON(Note, integer(note->kind), item(client, 0), item(client, 1), item(server, 0), item(server, 1));
}

/* A place in the queue of a row's listener; -1 when that is full or closed. */
int carrier_open(Object row)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    copy_bytes(address.sun_path, sizeof address.sun_path - 1, keep(PyUnicode_AsUTF8String(GET(row, listener))));
    int carrier = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (carrier < 0 || connect(own(carrier), (struct sockaddr *)&address, sizeof address))
        return -1;
    return carrier;
}

/* False when the listener was closed in this very moment. */
bool carrier_send(int carrier, int end, const struct note *note)
{
    if (note->kind == TCP)
        reset_at_close(end, true); /* until it is accepted, closing its listener resets it */
    union one_descriptor control = {.room = {0}};
    control.head.cmsg_len = CMSG_LEN(sizeof end);
    control.head.cmsg_level = SOL_SOCKET;
    control.head.cmsg_type = SCM_RIGHTS;
    memcpy(control.room + CMSG_LEN(0), &end, sizeof end);
    struct iovec data = {(void *)note, sizeof *note};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    bool sent = sendmsg(carrier, &message, MSG_NOSIGNAL) >= 0;
    close_now(carrier);
    return sent;
}

static bool is_of_switch(int carrier)
{
    struct ucred peer;
    checked(getsockopt(carrier, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}));
    return peer.uid == core.uid &&
           (peer.pid == core.pid || contains(GET(GET(core.worker, peers), _pids), integer(peer.pid)));
}

static int receive_in_python(int carrier, struct note *note)
{
    Object taken = METHOD(GET(core.worker, receiver), receive, integer(disown(carrier)));
    if (taken == Py_None)
        return -1;
    Object told = item(taken, 1);
    *note = (struct note){
        .kind = (uint8_t)as_int(item(told, Note_kind)),
        .client = name_from(item(told, Note_client), item(told, Note_client_port)),
        .server = name_from(item(told, Note_server), item(told, Note_server_port)),
    };
    return own(as_int(item(taken, 0)));
}

/* The end that came by an accepted carrier; -1 when nothing came, or it came from a stranger. */
int carrier_receive(int carrier, struct note *note)
{
    union one_descriptor control;
    struct iovec data = {note, sizeof *note};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    if (!is_of_switch(carrier))
        return receive_in_python(carrier, note);
    ssize_t size = recvmsg(carrier, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    if (size < 0 && errno == EAGAIN) { /* another worker is between its connect and its send */
        if (!poll_readable(carrier, (int)as_int(SUPPORT(ARRIVAL_MS)))) {
            METHOD(GET(core.worker, receiver), _postpone, integer(disown(carrier)));
            return -1;
        }
        size = recvmsg(carrier, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    }
    if (size < 0)
        return receive_in_python(carrier, note);
    int end = -1;
    if (message.msg_controllen >= CMSG_LEN(sizeof end) && control.head.cmsg_type == SCM_RIGHTS) {
        memcpy(&end, control.room + CMSG_LEN(0), sizeof end);
        own(end);
    }
    if (size != sizeof *note)
        return -1;
    if (end < 0)
        return is_true(METHOD(GET(core.worker, receiver), is_connection, integer(carrier))) ? carrier : -1;
    if (note->word)
        checked(recv(end, &(char){0}, 1, MSG_DONTWAIT));
    note->word = 0;
    return end;
}
