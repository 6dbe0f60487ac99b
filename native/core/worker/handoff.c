/* Sends and receives carriers: Unix connections that bring the server's socket into a listener's accept queue.
 * peer/handoff.py explains the design.
 */
#include "worker.h"

#include <sys/un.h>

#define RESET_REQUEST 0xa5 /* BYTE in peer/unix_reset.py */

union one_descriptor {
    struct cmsghdr head;
    char buffer[CMSG_SPACE(sizeof(int))];
};

Object addresses_object(const struct connection_addresses *addresses)
{
    Object client = name_object(addresses->client), server = name_object(addresses->server);
    return PYTHON(ConnectionAddresses, integer(addresses->kind), item(client, 0), item(client, 1), item(server, 0),
                  item(server, 1));
}

/* Connect a carrier to a row's listener. Return -1 if its queue is full or it is closed. */
int carrier_open(Object row)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    copy_bytes(address.sun_path, sizeof address.sun_path - 1, keep(PyUnicode_AsUTF8String(GET(row, listener))));
    int carrier = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (carrier < 0 || connect(own(carrier), (struct sockaddr *)&address, sizeof address))
        return -1;
    return carrier;
}

/* Send the server's socket over a carrier, and close it. Return false, and keep it, if the listener has closed.
 * A local TCP socket must be set to reset at close, which is what a client sees if the listener closes first.
 */
bool carrier_send(int carrier, int end, const struct connection_addresses *addresses)
{
    union one_descriptor control = {.buffer = {0}};
    control.head.cmsg_len = CMSG_LEN(sizeof end);
    control.head.cmsg_level = SOL_SOCKET;
    control.head.cmsg_type = SCM_RIGHTS;
    memcpy(control.buffer + CMSG_LEN(0), &end, sizeof end);
    struct iovec data = {(void *)addresses, sizeof *addresses};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    bool sent = sendmsg(carrier, &message, MSG_NOSIGNAL) >= 0;
    if (sent)
        close_now(end);
    close_now(carrier);
    return sent;
}

static bool is_from_switch(struct ucred peer)
{
    return peer.uid == core.uid &&
           (peer.pid == core.pid || contains(GET(GET(core.worker, peers), _pids), integer(peer.pid)));
}

static int receive_in_python(int carrier, struct connection_addresses *addresses)
{
    Object taken = METHOD(GET(core.worker, receiver), receive, integer(disown(carrier)));
    if (taken == Py_None)
        return -1;
    Object received = item(taken, 1);
    *addresses = (struct connection_addresses){
        .kind = (uint8_t)as_int(item(received, ConnectionAddresses_kind)),
        .client =
            name_from(item(received, ConnectionAddresses_client), item(received, ConnectionAddresses_client_port)),
        .server =
            name_from(item(received, ConnectionAddresses_server), item(received, ConnectionAddresses_server_port)),
    };
    return own(as_int(item(taken, 0)));
}

/* Return the socket that an accepted carrier brings, or -1 if there is none or the sender is not the switch. */
int carrier_receive(int carrier, struct connection_addresses *addresses)
{
    union one_descriptor control;
    struct iovec data = {addresses, sizeof *addresses};
    struct msghdr message = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    struct ucred peer;
    checked(getsockopt(carrier, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}));
    if (!is_from_switch(peer))
        return receive_in_python(carrier, addresses);
    ssize_t size = recvmsg(carrier, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    if (size < 0 && errno == EAGAIN) { /* another worker has connected, but not yet sent */
        if (!poll_readable(carrier, (int)as_int(SUPPORT(ARRIVAL_MS)))) {
            METHOD(GET(core.worker, receiver), _postpone, integer(disown(carrier)));
            return -1;
        }
        size = recvmsg(carrier, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    }
    if (size < 0)
        return receive_in_python(carrier, addresses);
    int end = -1;
    if (message.msg_controllen >= CMSG_LEN(sizeof end) && control.head.cmsg_type == SCM_RIGHTS) {
        memcpy(&end, control.buffer + CMSG_LEN(0), sizeof end);
        own(end);
    }
    if (size != sizeof *addresses || end < 0)
        return -1;
    if (peer.pid != core.pid) /* wait until the sender has closed its copy */
        poll_readable(carrier, (int)as_int(SUPPORT(ARRIVAL_MS)));
    if (addresses->word)
        checked(recv(end, &(char){0}, 1, MSG_DONTWAIT));
    addresses->word = 0;
    unsigned char urgent;
    if (addresses->kind == UNIX && recv(end, &urgent, 1, MSG_OOB | MSG_PEEK | MSG_DONTWAIT) == 1 &&
        urgent == RESET_REQUEST)
        return own(as_int(METHOD(GET(core.worker, receiver), apply_reset, integer(disown(end)))));
    return end;
}
