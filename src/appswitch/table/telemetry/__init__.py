"""Records what has happened on this host, for `appswitch flows`, `events`, `denials`, `status` and the metrics.

`outcomes` is the entry point for a connection: it writes the flow, the counter and any denial. `flows` and `events`
are `history` rings in plain files beside the database, and `counters` has a mapped file for each process.
"""
