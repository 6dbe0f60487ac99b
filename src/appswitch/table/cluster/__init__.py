"""The table's data that belongs to a cluster, other than services.

`records` are small values that a host replicates to all others: gateways, publications, policies, users and
engine namespaces. `poke` tells the router that a local row has changed. `trust` and `reservations` are the parts of a
secure cluster's state that every process reads. `lease_expiries` says which ports other hosts may take to be closed.
"""
