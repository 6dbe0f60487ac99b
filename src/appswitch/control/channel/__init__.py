"""Typed messages between the processes of one switch.

`messages.py` declares what the supervisor exchanges with the keeper and with its children, and `codec.py` sends it as
JSON with descriptors. `tracer_protocol.py` is the binary protocol between a worker and a ptrace tracer.
"""
