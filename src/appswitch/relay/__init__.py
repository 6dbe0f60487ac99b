"""The relay: the process at the other end of every program's network device. It forwards UDP and answers DNS.

No call that sends is trapped. A datagram leaves by its device, and `relay.py` reads it there. Start with
`Relay._on_packet`, which checks the packet's source and passes it to `dns/`, `ping/` or `udp/`. Each of those packages
tells the rest of the way. Everything runs in one thread, which must never block.

A UDP conversation leads to a program of this host, to another host's relay (`other_hosts/`), or outside (`egress/`).
`offload/` has the kernel carry on what was decided, `packets/` has the formats, and `recovery/` lets the next relay
process continue. Bursts wait in the queues of `device_queue.py` and `socket_queue.py`.

`program.py` is the relay's record of a program. An exec or a pod's next container is a further program in the same
network namespace, and the relay serves that namespace as its oldest program (`shared_devices.py`). What else
containers need attaches through `container_hooks.py`.
"""
