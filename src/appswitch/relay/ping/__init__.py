"""Answers and forwards the ICMP echo requests of programs and containers. Start with `requests.py`.

A program's own addresses are answered by the kernel, in its namespace. Any other request arrives at the relay.

**To a virtual IP.** `names.py` finds the programs there that the sender may reach (`model.routing.ping`). For one of
this host, the relay replies by itself. Otherwise it replies once another host has confirmed one (`other_hosts.py`).

**To any other address**, and between containers on one network, the request itself is sent on (`forwarding.py`).

`echo.py` builds the packets, and `recording.py` stores flows and denials. Nothing is repeated or kept across a restart
of the relay, so a lost request shows as loss.
"""
