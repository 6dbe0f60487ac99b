/* Makes getsockname(), getpeername() and accept() report virtual addresses, and keeps bind() off the host's ports. */
#include "shared.h"

enum { INET = 2, SOCKET = 1, BINDTOIFINDEX = 62 };

/* Return the virtual address to report, or NULL if the kernel's own answer is correct. */
INLINE struct endpoint *name_of(struct bpf_sock_addr *call, bool of_peer)
{
    struct end *end = sk_storage_get(&ends, call->sk, NULL, 0);

    if (!end || end->role == PREPARING || (end->role == FRESH && !end->bound))
        return NULL;
    if (end->role == CLIENT && end->bound != BOUND_ADDRESS && !call->sk->dst_port) /* it is disconnected */
        end->local.address = call->sk->family == INET ? mapped(0) : (struct address){};
    return of_peer ? &end->peer : &end->local;
}

INLINE int report4(struct bpf_sock_addr *call, bool of_peer)
{
    struct endpoint *name = name_of(call, of_peer);

    if (name) {
        call->user_ip4 = name->address.word[3];
        call->user_port = swap16((__u16)name->port);
    }
    return PASS;
}

/* The kernel reports the socket's device as the scope of a link-local address. Such connections always use the host's
 * `lo`, whose index is that of the program's `lo`.
 */
INLINE void set_scope(struct bpf_sock_addr *call, const struct address *address)
{
    int index = LOOPBACK_INDEX;

    if ((address->word[0] & 0xc0ff) == 0x80fe && !call->sk->bound_dev_if)
        setsockopt(call, SOCKET, BINDTOIFINDEX, &index, sizeof index);
}

INLINE int report6(struct bpf_sock_addr *call, bool of_peer)
{
    struct endpoint *name = name_of(call, of_peer);

    if (name) {
        call->user_ip6[0] = name->address.word[0];
        call->user_ip6[1] = name->address.word[1];
        call->user_ip6[2] = name->address.word[2];
        call->user_ip6[3] = name->address.word[3];
        call->user_port = swap16((__u16)name->port);
        set_scope(call, &name->address);
    }
    return PASS;
}

SECTION("getsockname4") int getsockname4(struct bpf_sock_addr *call) { return report4(call, false); }

SECTION("getsockname6") int getsockname6(struct bpf_sock_addr *call) { return report6(call, false); }

SECTION("getpeername4") int getpeername4(struct bpf_sock_addr *call) { return report4(call, true); }

SECTION("getpeername6") int getpeername6(struct bpf_sock_addr *call) { return report6(call, true); }

/* Allow only the worker's bind(). It emulates the program's bind(), and binds the real port at listen(). */
INLINE int only_for_the_worker(struct bpf_sock_addr *call)
{
    struct end *end = sk_storage_get(&ends, call->sk, NULL, 0);

    return is_nested(call) || (end && end->role == PREPARING) ? PASS : refuse(EINVAL);
}

SECTION("bind4") int bind4(struct bpf_sock_addr *call) { return only_for_the_worker(call); }

SECTION("bind6") int bind6(struct bpf_sock_addr *call) { return only_for_the_worker(call); }
