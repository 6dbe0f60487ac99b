"""What the hosts of a cluster know of themselves and announce to each other, and when to fail over.

Start with `node`, which has this host's name, addresses and keys. Hosts announce their `host_addresses`, and whether
they are a `gateway`. When a host fails, `failover` decides which connections to it are reset. A worker uses
`relay_messages` to have its relay ask other hosts about a port that is not in the table yet. A `refusal_lease`
saves repeating that question.
"""
