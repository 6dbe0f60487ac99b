"""Parses, builds and rewrites IP packets. This package does no I/O.

Start with `Packet` in `packets.py`. `readdress.py` changes a packet's addresses and ports, and `batches.py` handles
packets that hold several datagrams. `fragments.py` adapts packets to the MTU of a container's devices, which imitate
its engine's.
"""
