"""Holds the worker's unfinished connects to other hosts, and asks questions about their listeners.

Start reading at `remote_connect`, which tries a service's instances in turn for `transports/remote.py`. `handshakes`
has the connects that the compiled core has started, for as long as they go normally. `relay_client` reports ports to
the relay, and has it ask other hosts about a port that is not in the table yet. `lease_barrier` delays a call that
opens a port while other hosts would not ask.
"""
