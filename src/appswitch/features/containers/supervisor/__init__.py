"""The supervisor's part of containers: it admits them, and follows their networks and firewalls.

Start reading at `extension`. `engine_namespaces` keeps each container's addresses and networks in the table, and
`socket_mirror` shows its connections to `netstat`.

When a container gets firewall rules, `firewall_watch` notices. `linux/firewall/firewall_copy.py` copies the rules of
the program's namespace to the engine namespace, and `linux/network/traffic_rules.py` its added routes and qdiscs.
`model/containers/detours.py` then turns virtual IPs into engine addresses. That is a *detour*: the container's traffic
crosses its engine's network, because a rule there may apply.

`outside_limits` combines that with the other causes of a detour. `link_watch` notices a link that is down, and
`link_mirror` copies that state from the program's namespace. `host_rules/` reads the host's own firewall.
`local_services` saves which Compose services must not lead to other hosts.

After the whole switch was killed, `lost_containers` kills the containers that have lost their network, so that their
engine restarts them. It also restarts those that found no switch (`features/containers/engines/missed_starts.py`).
"""
