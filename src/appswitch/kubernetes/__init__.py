"""What the DaemonSet runs on each node: the installer and the node agent. Both are clients of the switch.

`services`, `pods` and `state` decide, and are pure. `api` is the only module that needs the optional client library.
"""
