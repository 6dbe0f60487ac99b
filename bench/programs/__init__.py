"""Holds the small programs that the benchmarks run. Those in C are compiled when a run needs them.

The programs are:

    transact.c  a client and server of one-byte transactions
    peer.py     the same in Python, which needs no compiler
    udp.c       clients and servers of datagrams
    lookup.c    a client of name lookups
    fleet.py    clients of closed ports and of a name's instances, and their server
    link.c      an emulated link with latency
    floor.c     runs a command under the bare traps
    flows.c     times the compiled core's recording of a flow

pressure_clients.py has thousands of clients that count their failures, and pressure_server.py their slow UDP servers.
"""
