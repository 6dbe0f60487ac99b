"""Authenticated headers that carry a client's identity with the traffic between hosts. Bytes in, values out; no I/O.

Each TCP connection starts with a `connection` header, which extends the PROXY protocol (`proxy2`); `egress` adds
the handshake with an egress gateway. The UDP relay wraps each packet as a `datagram`, split by `parts` if it is too
long. `party` encodes the client's attributes, `keys` authenticates headers, `window` rejects replays, and `refused` has
the exceptions. `balancer` reads the plain PROXY header of an external load balancer, and `http_connect` has the
handshake with an HTTP proxy.
"""
