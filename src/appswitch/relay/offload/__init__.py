"""Root's programs: the kernel carries on conversations that the relay has decided about, by eBPF on their devices.

The relay calls `offload`. `shortcuts` chooses the conversations, `code` is the eBPF, and `hub` is the network namespace
that joins the programs' namespaces. The host's own network is not touched.
"""
