"""The worker's part in the kernel generator: the few calls that are still trapped, and the fallback.

`programs` has the handlers. `outbound` carries on connects that the hooks cannot make, and `inbound` brings a listener
the connections of clients without hooks.
"""
