"""Saves what a relay or gateway process has open, so that its replacement continues it. Start with `restart.py`.

While a process runs, `pins.py` keeps each conversation's chosen instance, `resumption.py` how the conversation began,
and `open_queries.py` the DNS queries that wait for a server. The last two write a `journal.py`. The supervisor holds
copies of the process's busy sockets (`kept_sockets.py`), so that their ports stay open.

The next relay reads no device until its programs are attached. Then `reopening.py` reopens the conversations on the
kept sockets. Each passes the same routing and policy as a new one, and its pin leads it to the same instance. The
gateway uses the same pins, journals and kept sockets for its own conversations.
"""
