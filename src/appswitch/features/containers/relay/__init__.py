"""Carries a container's UDP, DNS and multicast over its engine's network. Start with `extension.py`.

A container's devices imitate its engine's (`launch/engine_devices.py`), but lead to the relay. So
the relay acts for the container in the engine namespace, which has the real devices.

**A datagram from the engine's network** arrives because `engine_ports.py` binds the container's UDP ports in the engine
namespace. `multicast.py` joins its groups there, and `loopback_clients.py` passes on what comes from that namespace's
loopback. While firewall rules may check a socket's creator, `container_users.py` finds the user to create it as.

**A datagram to an engine address**, or on a detour, is routed by `engine_conversations.py` under the same policy as one
to the virtual IP.

**A DNS query** may go to the engine's server before the service table answers it (`engine_first.py`).
`neighbours.py` applies policy to a DNS server that a container chose.
"""
