"""The paper's service router: the process that exchanges this host's services with the other hosts of a cluster.

It runs an asyncio loop, and carries no traffic. It reads and writes the service table, and takes commands only from the
supervisor (`supervisor_channel.py`). Start reading at `router.py`, which starts gossip and connects the components.
`extension.py` lists the security checks in their order, and is where a secure cluster attaches. Other processes import
only that, `membership.py` (what a host saves of its cluster) and `other_hosts.py` (how a command asks other hosts,
which `host_queries.py` carries out), so these must not load asyncio.

When a host joins or restarts, `own_address.py` finds its address, and `joining.py` contacts the known members.
`policy_gate.py` holds all services back, in both directions, until `switch/policy/store.py` enforces the cluster's
policy. `members.py` keeps the list of members, and has the supervisor save their addresses. `linux/storage.py` writes
that file, and every other that must survive a power cut. `reachability.py` has a member connect back, to detect NAT.
`earlier_holds.py` asks members for the names of programs that have ended recently.

When another host's row arrives by gossip, `replication.py` receives it. `cluster/replica.py` decides whether it is new,
and `cluster/mirror.py` writes it into the table. This host's changes take the same way in reverse.

When a host fails, `failover.py` resets the connections that wait for it, once their service runs elsewhere.
`retries.py` keeps trying the host until it is back or is removed.

Some addresses stand for a part of a virtual IP: for one instance, or for another host of an application.
`switch/instance_addresses.py` and `native_ports.py` publish these addresses as records. When a program connects to one,
`table/redirects.py` finds it, and the route is that to the virtual IP with fewer instances.

When the cluster's key changes, `key_changes.py` takes all hosts through the steps, and `cluster_keys.py` applies each
on this host. `serf.py` makes the host a member of a Serf cluster as well.
"""
