"""The *dialer*, a program of a copy that makes the connections of that copy's browser window (`app/browse/`).

The copy's runner starts it as `app run` starts a command, so it has the copy's sandbox and allow list, and ends with
the copy. It listens on nothing, so no program can use it. The previous release's runner starts it by this path too.

`socks` has the protocol, `upstream` continues through a company's proxy, and `tasks` lets each handshake wait without a
thread.
"""
