"""Decides where a connection or a UDP conversation goes. Start reading at `route.route`.

That one pure function returns one of the types in `results`: the connection goes to a service's instances, directly
outside, by a gateway or by a container engine's network, or it is denied or refused. `table.routes` gathers its inputs.
TCP, UDP, every generator and `appswitch resolve` only execute or print the result. For outside addresses,
`features/kernel/compiler/routes.py` compiles the policy into ranges, which a test compares with `route`.

`route.route_address` has the security checks in their order. It uses `resolve` for virtual IPs, `egress` for the
addresses that never leave the host, `granting` for allow lists, and `sandbox_other_programs` for sandboxes. For a
container's engine address, `containers.engine_namespace` applies the same policy, and then connects directly if both
sides share a network, or else over the engine's. `route` then chooses the path: `engine_paths` decides detours and the
second path of pods, and a Kubernetes ClusterIP becomes a list of endpoints. `proxying` chooses between a proxy and the
direct way.

Two choices differ from one connection to the next, so they are not part of the decision, which is cached: `cluster_ip`
picks among endpoints, and `balance` among instances.

Some addresses stand for a part of a virtual IP: an instance's, or that of another host of the application (`redirect`).
`table.redirects` finds them, and the route is that to the virtual IP with fewer instances. The records that publish
these addresses come from `switch/instance_addresses.py` and `cluster/router/native_ports.py`.

`host_loopback` decides whether a connect to localhost that finds no listener goes to the machine's. `successors` picks
the listeners that take over the connections of a closed one.
"""
