"""The worker's part of applications: it routes the clients of opened ports, such as a browser at `NAME.localhost`.

Start reading at `localhost_routing`, which is the worker extension. It peeks at a client's Host header, and hands the
socket over. `opened_targets` finds the program by its link (`model/apps/link_names.py`), or by the focus. `focus_mark`
marks the connections that the focus has routed, so that the supervisor can make browsers reconnect when it moves.

`forwarded_listeners` is a second extension. With `run --forward`, it holds listen() until the machine's port is open.
"""
