"""Implements `--generator kernel` (docs/kernel-generator.md): BPF hooks answer a program's connect() from maps.

`objects.py` finds the compiled programs of native/bpf/, `hooks.py` loads them, and `layout.py` has the maps' formats.
The `compiler.py` process keeps the maps current: `clients.py` and `routes.py` write each program's routes,
`directory.py` lists the listeners that the kernel can reach directly, and `probes.py` tests the paths to other hosts.
Such a listener has a gate, a BPF program that admits only known clients. Other connections take the fallback, through a
worker (`trap.kernel`).
"""
