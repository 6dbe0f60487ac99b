"""The table's data about containers: engine namespaces, Kubernetes' ClusterIPs, and nodes with blocked ports.

Start with `engine_namespaces`, which has the addresses and networks of all hosts' containers. A connect() to a
ClusterIP first looks up its endpoints in `cluster_ips`. `blocked_hosts` has the nodes reached only by the pod network.
`local_services` has the Compose services that never lead a container to another host.
"""
