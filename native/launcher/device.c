/* Creates the program's device as linux/network/device.py does: TAP, or else a veth pair with a packet socket at its
 * peer. */
#include "launcher.h"
#include <arpa/inet.h>
#include <net/if.h>
#include <linux/ethtool.h>
#include <linux/if_packet.h>
#include <linux/if_tun.h>
#include <linux/sockios.h>
#include <sys/ioctl.h>

#define PEER_NAME "relay"

enum { UDP_SEGMENTATION = 0x20 | 0x40 };

static bool set_up_tap(int fd)
{
    struct ifreq request = {.ifr_name = DEVICE_NAME, .ifr_flags = IFF_TAP | IFF_NO_PI | IFF_VNET_HDR};
    return !ioctl(fd, TUNSETIFF, &request) &&
           (!ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM | UDP_SEGMENTATION) || !ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM));
}

/* Returns -1 on failure, also if the kernel rejects the probe: before Linux 6.2 it cannot pass batches here. */
static int packet_socket(int ifindex, struct bytes probe)
{
    struct sockaddr_ll address = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ALL), .sll_ifindex = ifindex};
    int sock = socket(AF_PACKET, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, 0), on = 1;
    int buffer = 4 << 20; /* as in linux/sockets/buffers.py, for what is sent before the relay has the socket */
    if (setsockopt(sock, SOL_SOCKET, SO_RCVBUF, &buffer, sizeof buffer) ||
        setsockopt(sock, SOL_PACKET, PACKET_IGNORE_OUTGOING, &on, sizeof on) ||
        bind(sock, (struct sockaddr *)&address, sizeof address) ||
        setsockopt(sock, SOL_PACKET, PACKET_VNET_HDR, &on, sizeof on))
        return -1;
    return send(sock, probe.data, probe.size, 0) < 0 && errno == EINVAL ? -1 : sock;
}

/* Since Linux 6.8, asking for the link makes the kernel update the device's state now instead of within a second. */
static bool update_link_state(void)
{
    struct ethtool_value link = {.cmd = ETHTOOL_GLINK};
    struct ifreq request = {.ifr_name = DEVICE_NAME, .ifr_data = (void *)&link};
    int sock = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    return !ioctl(sock, SIOCETHTOOL, &request) && !close(sock);
}

/* Create the veth pair. Its peer is in a second namespace, which lives as long as the packet socket. */
static bool open_veth(struct launch *launch)
{
    struct veth_recipe recipe;
    int own = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
    if (own < 0 || !ask_for_veth(launch, own, &recipe) || unshare_network(0, 0))
        return false;
    int watch = watch_links();
    if (watch < 0 || !configure_network(recipe.hidden_netlink))
        return false;
    int peer = (int)if_nametoindex(PEER_NAME);
    return peer && (launch->fds[DEVICE] = packet_socket(peer, recipe.probe)) >= 0 && !setns(own, CLONE_NEWNET) &&
           configure_network(recipe.own_netlink) && update_link_state() && wait_until_running(watch, peer) &&
           !close(watch) && !close(own);
}

bool open_device(struct launch *launch)
{
    int tun = launch->fds[DEVICE] = open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC);
    launch->device_kind = tun >= 0 ? "tap-vnet" : "packet-vnet";
    if (!(tun >= 0 ? set_up_tap(tun) : open_veth(launch)))
        return false;
    launch->ifindex = (int)if_nametoindex(DEVICE_NAME);
    return launch->ifindex > 0;
}
