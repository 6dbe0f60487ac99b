"""Answers the read-only commands: `status`, `ps`, `services`, `inspect`, `resolve`, `flows` and others.

The supervisor runs each query in a separate process. A query reads the service table, the counters, and a snapshot of
the supervisor's state (`view.View`), and returns a JSON document. `queries` has the main listings, `history` the flows
and events, and `traffic` the rates. `fan_out` collects results from all hosts of the cluster.

The types of the answers are those of `switch.api.documents`, or extend them in `rows`.
"""
