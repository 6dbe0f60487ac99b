"""Decides where a connection or a UDP conversation goes.

`route.route` makes the whole decision, and returns one of the types in `results`. It uses `resolve` for virtual IPs,
`containers.engine_namespace` for engines' addresses, and `egress` for the addresses that never leave the host.
`table.routes` gathers its inputs. Workers, the relay, the kernel generator and `appswitch resolve` only execute or
print the result.

Two choices differ from one connection to the next, so they are not part of the decision, which is cached: `cluster_ip`
translates a Kubernetes ClusterIP to an endpoint, and `balance` picks among instances.
"""
