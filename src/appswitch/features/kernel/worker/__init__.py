"""The worker's part in the kernel generator: the mode in which BPF programs (*hooks*) handle connect() without a trap.

`programs` handles the few calls that are still trapped: socket(), bind() and listen(). `bound_sockets` reserves their
ports, and `tcp_tables` lists the sockets in /proc/net. In the *fallback*, the worker relays what the hooks cannot
connect directly: `outbound` completes a hooked client's connect, and `inbound` brings clients without hooks to a
hooked listener.
"""
