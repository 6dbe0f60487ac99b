"""Implements `--generator kernel` (docs/reference/generators.md): BPF hooks answer a program's connect() from maps.

`objects.py` finds the compiled programs of native/bpf/, `hooks.py` loads them, and `layout.py` has the maps' formats.
The process in `compiler/` keeps the maps current: `clients.py` and `routes.py` write each program's routes,
`directory.py` lists the listeners that the kernel can reach directly, and `probes.py` tests the paths to other hosts.
Such a listener has a gate, a BPF program that admits only known clients. Other connections are made by a worker
(`worker/`), and most take the fallback. `supervisor.py` attaches the hooks to programs, and runs the compiler.

The program stays in the host's network namespace for TCP, in a control group below the one that it started in. Its
other sockets are made in its private namespace. The compiler asks the same code as a worker what each program may
reach. A change of a service replaces single entries, and a change of policy or tags replaces a program's whole map in
one step. listen(), `tag` and `policy apply` return after that. No hook runs for a data packet.

Each listener is a real port of the host, whose gate answers other clients as a closed port would. A client on the same
host announces itself in a map. One on another host sends its address and a proof in TCP option 253 of its SYN, and each
host probes the others once a minute to learn whether that option arrives. The worker listens at each real port too, and
gets its clients after the program's listener has closed. Running programs keep their hooks across an upgrade.

Between hosts, a TCP option proves that a member sent the SYN; it has no room for tags. Its proof is SipHash-2-4 under a
key derived from the cluster's, over the listener, the client's virtual address and port, the sequence number, and the
server's clock to within 3 s. The gate refuses a repetition of any of the last 262,144 proofs.

docs/reference/rare-differences.md lists what a program can notice.
"""
