/* Sends rtnetlink requests that the switch has composed, and waits for a link. */
#include "launcher.h"
#include <net/if.h>
#include <linux/rtnetlink.h>
#include <poll.h>

enum { LINK_MILLISECONDS = 20000, LOWER_UP = 0x10000, RUNNING = IFF_RUNNING | LOWER_UP };

int route_socket(void)
{
    int sock = socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_ROUTE);
    return setsockopt(sock, SOL_NETLINK, NETLINK_CAP_ACK, &(int){1}, sizeof(int)) ? -1 : sock;
}

/* Send the requests and check their results. The kernel has answered all of them when send() returns. */
bool configure_network(struct bytes requests)
{
    struct {
        struct nlmsghdr header;
        struct nlmsgerr result;
    } answer;
    int sock = route_socket();
    if (send(sock, requests.data, requests.size, 0) != (ssize_t)requests.size)
        return false;
    for (ssize_t size; (size = recv(sock, &answer, sizeof answer, 0)) >= 0;)
        if (size != sizeof answer || answer.header.nlmsg_type != NLMSG_ERROR || answer.result.error)
            return false;
    return errno == EAGAIN && !close(sock);
}

/* Returns a socket that reports changes of this namespace's links, or -1. */
int watch_links(void)
{
    struct sockaddr_nl address = {.nl_family = AF_NETLINK, .nl_groups = RTMGRP_LINK};
    int sock = route_socket();
    return bind(sock, (struct sockaddr *)&address, sizeof address) ? -1 : sock;
}

bool wait_until_running(int watch, int ifindex)
{
    struct {
        struct nlmsghdr header;
        struct ifinfomsg link;
    } change;
    while (poll(&(struct pollfd){.fd = watch, .events = POLLIN}, 1, LINK_MILLISECONDS) > 0 &&
           recv(watch, &change, sizeof change, 0) == sizeof change)
        if (change.header.nlmsg_type == RTM_NEWLINK && change.link.ifi_index == ifindex &&
            (change.link.ifi_flags & RUNNING) == RUNNING)
            return true;
    return false;
}
