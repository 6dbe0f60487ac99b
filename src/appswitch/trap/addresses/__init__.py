"""Decides which ports and addresses a program may bind, and chooses its ephemeral ports.

`calls/bind.py` is the caller, and the place to start reading. The kernel finds most conflicts itself, in the program's
own namespace. `reserved_ports` keeps a listener's port occupied there, `bound_ports` knows those of clients whose
sockets were replaced, and `port_range` chooses free ones. `source_ports` does so for clients that bind none, and
`peer_ports` keeps a server's clients apart if they still have the same port.

`own_addresses` lets a program bind its hostname's address, and `hostname_ports` remembers where it has.

With `--exclusive-ports`, a bind() also conflicts with the other programs of the virtual IP: `port_claims` compares the
sockets of all workers' programs, by the rules in `model/serving/port_conflicts.py`.

`machine_ports` finds out who listens at a port of the machine's own localhost.
"""
