"""Routes each UDP conversation once, and forwards its later datagrams. Start with `Datagrams.forward`.

A *conversation*, or *flow*, is the datagrams between one pair of addresses and ports. A *hop* is one direction of it,
and `hop.to` is the next place that its datagrams go to. A *row* is an entry of the service table: one instance of a
service. A *pin* is the saved choice of an instance. An *epoch* is the random id of one run of a relay or gateway.

**A first datagram.** `datagrams.py` finds no hop for it in `conntrack.py`, so `first_datagrams.py` begins a
conversation, and `routing.py` asks for its route. `receivers.py` finds the sockets that could take it, and the same
pure function as for TCP decides (`model/routing/route.py`). The conversation then leads to a program of this host
(`local.py`) or to another host's relay (`relay/other_hosts/`), or `outside.py` lets it leave or rejects it.
`affinity.py` pins the chosen instance, and `recording.py` records the outcome.

**A later datagram** follows its hop, usually in `fast_path.py`, which does not parse it. `stale_routes.py` notices when
a conversation must be routed again, and `policy_changes.py` ends those that are forbidden later.

**Another port of the same client** usually takes the same route, which `route_cache.py` keeps. `repeats.py` begins the
simplest of those conversations from the fast path.

**A datagram to localhost** stays in the kernel if the program has a socket for it. Otherwise
`linux/firewall/udp_diversion.py` moves it to the device, once `loopback.py` has seen a second program of the virtual
IP. `receivers.py` finds the sockets, and `peer/header/scoped_loopback.py` tells other hosts whose loopback is meant.

**A bound port** becomes a row by `bound_ports.py`. For a port that is not in the table yet, `unlisted_receivers.py`
asks other hosts.

**A closed socket** leaves its conversation behind, until `reclaiming.py` needs the room. `source_ports.py` then keeps
late replies from reaching the next client.

`stack.py` puts these parts together, and `attached.py` has the programs that they serve.
"""
