/* Intercepts socket options that would affect the host, remove the gate, or need another value on the real socket. */
#include "shared.h"

#define OPTION(level, name) ((__u64)(level) << 32 | (__u32)(name))

enum { IP = 0, SOCKET = 1, TCP = 6, IPV6 = 41 };

#define V6ONLY OPTION(IPV6, 26)
#define REUSEPORT OPTION(SOCKET, 15)

INLINE bool is_forbidden(__u64 option)
{
    switch (option) {
    case OPTION(SOCKET, 51): /* ATTACH_REUSEPORT_CBPF */
    case OPTION(SOCKET, 52): /* ATTACH_REUSEPORT_EBPF */
    case OPTION(SOCKET, 68): /* DETACH_REUSEPORT_BPF */
    case OPTION(SOCKET, 25): /* BINDTODEVICE */
    case OPTION(SOCKET, 62): /* BINDTOIFINDEX */
    case OPTION(SOCKET, 36): /* MARK */
    case OPTION(IP, 4):      /* OPTIONS, with source routes */
    case OPTION(IP, 19):     /* TRANSPARENT */
    case OPTION(IP, 64):     /* iptables: replace */
    case OPTION(IP, 65):     /* iptables: add counters */
    case OPTION(IPV6, 1):    /* ADDRFORM */
    case OPTION(IPV6, 57):   /* RTHDR */
    case OPTION(IPV6, 75):   /* TRANSPARENT */
    case OPTION(IPV6, 64):
    case OPTION(IPV6, 65):
    case OPTION(TCP, 14): /* MD5SIG */
    case OPTION(TCP, 32): /* MD5SIG_EXT */
    case OPTION(TCP, 38): /* AO_ADD_KEY */
    case OPTION(TCP, 19): /* REPAIR */
        return true;
    }
    return false;
}

/* Let the kernel continue with the program's own value, whatever its size. */
INLINE int unchanged(struct bpf_sockopt *call)
{
    call->optlen = 0;
    return PASS;
}

/* Make the call succeed without reaching the socket. */
INLINE int swallowed(struct bpf_sockopt *call)
{
    call->optlen = -1;
    return PASS;
}

SECTION("setsockopt") int set_option(struct bpf_sockopt *call)
{
    __u64 option = OPTION(call->level, call->optname);
    bool fast_open = option == OPTION(TCP, 23) || option == OPTION(TCP, 30);
    bool emulated = option == V6ONLY || option == REUSEPORT;

    if (!(emulated || fast_open || is_forbidden(option)) || is_nested(call))
        return unchanged(call);
    if (fast_open) /* Fast Open's TCP option would leave no space for ours */
        return swallowed(call);

    struct end *end = sk_storage_get(&ends, call->sk, NULL, BPF_SK_STORAGE_GET_F_CREATE);
    int *value = call->optval;

    if (!end)
        return refuse(ENOBUFS);
    if (end->role == PREPARING)
        return unchanged(call);
    if (!emulated)
        return refuse(EPERM);
    if (call->optlen < 4 || (void *)(value + 1) > call->optval_end)
        return refuse(EINVAL);
    if (option == REUSEPORT) {
        end->reuseport = *value != 0;
    } else if (call->sk->family != 10) {
        return unchanged(call);
    } else if (end->bound || end->path) {
        return refuse(EINVAL);
    } else {
        end->v6only = *value != 0;
    }
    return swallowed(call);
}

SECTION("getsockopt") int get_option(struct bpf_sockopt *call)
{
    __u64 option = OPTION(call->level, call->optname);
    struct end *end = option == V6ONLY || option == REUSEPORT ? sk_storage_get(&ends, call->sk, NULL, 0) : NULL;
    int *value = call->optval;

    if (!end || call->retval || (void *)(value + 1) > call->optval_end)
        return unchanged(call);
    *value = option == V6ONLY ? end->v6only : end->reuseport;
    return PASS;
}
