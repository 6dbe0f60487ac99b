"""The router: the process that represents this host in the cluster. It runs an asyncio loop and carries no traffic.

`router` starts gossip and connects the components; `joining` contacts the known members. `replication` exchanges rows
of the service table with other hosts, once `policy_gate` allows it. `cluster_keys` applies and rotates the keys, and
`key_changes` changes them. `secure/` adds certificates and a tunnel. The router reads and writes the table, and takes
commands only from the supervisor, through `supervisor_channel`.
"""
