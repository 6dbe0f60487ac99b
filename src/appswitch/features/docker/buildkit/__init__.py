"""Relays BuildKit's gRPC calls, which Buildx and Compose make over HTTP/2 on Docker's socket.

`connections.py` takes a client's connection, and says which calls pass. `relay.py` speaks HTTP/2 to both sides.
`solving.py` gives a separate copy's builds its private tags, by rewriting BuildKit's messages.
"""
