"""Carries UDP to addresses outside AppSwitch, directly or through an egress gateway.

Start with `conversations.py`, which works like a NAT: each socket of a program that sends outside gets a socket of the
host (`sockets.py`). For a program that uses egress gateways, `gateways.py` chooses one, and the datagrams travel to it
as to another host's relay. `relay/udp/outside.py` selects between the two ways.
"""
