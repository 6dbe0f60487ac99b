"""The worker's part in the kernel generator: the mode in which BPF programs (*hooks*) handle connect() without a trap.

Start reading at `programs`, which is the worker extension. It handles the few calls that are still trapped: socket(),
bind() and listen(). `bound_sockets` reserves their ports, and `tcp_tables` lists the sockets in /proc/net.
`compiled_maps` delays every program's listen() until the hooks know the new listener. A *gate*, the BPF program on a
listener, admits only known clients. The *backstop* in `inbound` is the worker's socket at the listener's real port, and
takes over when the listener closes.

In the *fallback*, the worker relays what the hooks cannot connect directly: `outbound` completes a hooked client's
connect, and `inbound` brings clients without hooks to a hooked listener. `direct` spares most of this host's clients
that, and finds the listener by `gate_links`.
"""
